package main

import (
	"context"
	"database/sql"
	"errors"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/mysqllock"
	"github.com/go-dlm/dlm/tests/servers"
)

const mysqlPool = 16

func init() {
	for name, start := range map[string]func(servers.TB, ...string) *servers.MySQL{"mysql": servers.StartMySQL, "mariadb": servers.StartMariaDB} {
		ours := "dlm-" + name
		stores[name] = &store{
			name: name,
			rows: []row{
				{
					name: "select1", workloads: []workload{w1, w2},
					settings: "floor: SELECT 1, pool of 16; one round trip, no release",
					open:     openMySQLPing,
				},
				{
					name: "update-floor", workloads: []workload{w1, w2},
					settings: "floor: one UPDATE of a row of each goroutine, pool of 16; one commit to disk, no release",
					open:     openMySQLUpdate,
				},
				{
					name: "get-lock-floor", workloads: []workload{w1, w2, w3, w7},
					settings: "floor without a lease, a token or a write to disk: GET_LOCK and RELEASE_LOCK; a connection for each goroutine",
					open:     openGetLock,
				},
				{
					name: ours, workloads: []workload{w1, w2, w3, w7},
					settings: "one manager for the whole process, pool of 16",
					open:     openDLM(1, newMySQLManager),
				},
				{
					name: ours + "-x16", workloads: []workload{w3},
					settings: "16 managers with a pool each, as in 16 processes: goroutine i uses manager i%16",
					open:     openDLM(16, newMySQLManager),
				},
			},
			unit:   "statements",
			floors: map[workload]string{w1: "get-lock-floor", w2: "get-lock-floor", w3: "get-lock-floor"},
			targets: []target{
				{w1, ours, "sent", "", bound{}}, // of new keys
				{w1, ours, "sameP50", "update-floor", bound{}},
				{w3, ours + "-x16", "gapP50", "", atMost(15_000)},
			},
			start: func(tb servers.TB) map[string][]server {
				s := start(tb, servers.OnDisk, "--innodb-buffer-pool-size=128M", "--loose-innodb-redo-log-capacity=100M", "--innodb-log-file-size=96M")
				return map[string][]server{"": {{addr: s.Addr(), pid: s.Pid()}}}
			},
			flush:   flushMySQL,
			version: mysqlVersion,
			count:   countMySQL,
		}
	}
}

// newMySQLPool returns a pool with all its connections open.
func newMySQLPool(ctx context.Context, addr string, size int) (*sql.DB, error) {
	db, conns, err := mysqlConns(ctx, addr, size)
	for _, c := range conns {
		if c != nil {
			err = errors.Join(err, c.Close())
		}
	}
	return db, err
}

func mysqlConns(ctx context.Context, addr string, n int) (*sql.DB, []*sql.Conn, error) {
	db, err := servers.OpenMySQL("root@tcp(" + addr + ")/test?interpolateParams=true")
	if err != nil {
		return nil, nil, err
	}
	db.SetMaxOpenConns(n)
	db.SetMaxIdleConns(n)
	conns := make([]*sql.Conn, n)
	return db, conns, each(n, 16, func(i int) (err error) {
		conns[i], err = db.Conn(ctx)
		return err
	})
}

func newMySQLManager(ctx context.Context, cfg openConfig) (*dlm.Manager, error) {
	db, err := newMySQLPool(ctx, cfg.addrs[0], min(cfg.workers, mysqlPool))
	if err != nil {
		return nil, err
	}
	if err := mysqllock.CreateSchema(ctx, db, nil); err != nil {
		return nil, err
	}
	return mysqllock.NewLockManager(db, nil, nil)
}

func openMySQLPing(ctx context.Context, cfg openConfig) (locker, error) {
	db, err := newMySQLPool(ctx, cfg.addrs[0], min(cfg.workers, mysqlPool))
	return pingFloor(func(ctx context.Context, _ int) error {
		return db.QueryRowContext(ctx, "SELECT 1").Scan(new(int))
	}), err
}

// openMySQLUpdate returns the least that a step with a durable token costs.
func openMySQLUpdate(ctx context.Context, cfg openConfig) (locker, error) {
	db, err := newMySQLPool(ctx, cfg.addrs[0], min(cfg.workers, mysqlPool))
	if err != nil {
		return nil, err
	}
	if _, err := db.ExecContext(ctx, "CREATE TABLE IF NOT EXISTS update_floor (worker INT PRIMARY KEY, token BIGINT NOT NULL)"); err != nil {
		return nil, err
	}
	err = each(cfg.workers, mysqlPool, func(worker int) error {
		_, err := db.ExecContext(ctx, "INSERT IGNORE INTO update_floor VALUES (?, 0)", worker)
		return err
	})
	return pingFloor(func(ctx context.Context, worker int) error {
		_, err := db.ExecContext(ctx, "UPDATE update_floor SET token = token + 1 WHERE worker = ?", worker)
		return err
	}), err
}

// getLockFloor is the server's own lock, which ends with its connection.
type getLockFloor []*sql.Conn

type namedLock struct {
	conn *sql.Conn
	key  string
}

func openGetLock(ctx context.Context, cfg openConfig) (locker, error) {
	_, conns, err := mysqlConns(ctx, cfg.addrs[0], cfg.workers)
	return getLockFloor(conns), err
}

func (g getLockFloor) TryLock(ctx context.Context, worker int, key string, _ time.Duration) (held, error) {
	return g.lock(ctx, worker, key, 0)
}

func (g getLockFloor) Lock(ctx context.Context, worker int, key string, _ time.Duration) (held, error) {
	return g.lock(ctx, worker, key, 3600)
}

func (g getLockFloor) lock(ctx context.Context, worker int, key string, seconds int) (held, error) {
	l := namedLock{g[worker%len(g)], key}
	var ok bool
	if err := l.conn.QueryRowContext(ctx, "SELECT GET_LOCK(?, ?)", key, seconds).Scan(&ok); err != nil {
		return nil, err
	}
	if !ok {
		return nil, errConflict
	}
	return l, nil
}

func (l namedLock) Unlock(ctx context.Context) error {
	var ok bool
	err := l.conn.QueryRowContext(ctx, "SELECT RELEASE_LOCK(?)", l.key).Scan(&ok)
	return wantHeld(ok, err)
}

func flushMySQL(ctx context.Context, list []server) error {
	db, err := newMySQLPool(ctx, list[0].addr, 1)
	if err != nil {
		return err
	}
	_, err = db.ExecContext(ctx, "DROP TABLE IF EXISTS dlm_locks")
	return errors.Join(err, db.Close())
}

func mysqlVersion(ctx context.Context, list []server) (version string, err error) {
	db, err := newMySQLPool(ctx, list[0].addr, 1)
	if err != nil {
		return "", err
	}
	err = db.QueryRowContext(ctx, "SELECT CONCAT(IF(@@version LIKE '%MariaDB%', 'MariaDB ', 'MySQL '), SUBSTRING_INDEX(@@version, '-', 1))").Scan(&version)
	return version, errors.Join(err, db.Close())
}

// countMySQL counts the statements that other connections have sent.
func countMySQL(ctx context.Context, list []server) (counter, error) {
	db, err := newMySQLPool(ctx, list[0].addr, 1)
	var own int64
	return func(ctx context.Context) (map[string]int64, error) {
		var all int64
		own++
		err := db.QueryRowContext(ctx, "SHOW GLOBAL STATUS LIKE 'Questions'").Scan(new(string), &all)
		return map[string]int64{"statement": all - own}, err
	}, err
}

func releasedMySQL(tb servers.TB) releasedStore {
	s := servers.StartMySQL(tb, servers.OnDisk, "--innodb-buffer-pool-size=128M", "--innodb-redo-log-capacity=100M")
	return releasedStore{url: s.URL("create_schema=true"), pid: s.Pid(), dir: s.Dir(), data: func() float64 {
		if len(s.MustDo("SHOW TABLES")) == 0 {
			return 0
		}
		return numberAfter(s.MustDo("SELECT COALESCE(SUM(LENGTH(lock_key) + LENGTH(data)), 0) FROM dlm_locks")[0][0], "")
	}}
}
