package pglock_test

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

func renew(ctx context.Context, b driver.Backend, lease driver.Lease) error {
	batch := []driver.Renewal{{Lease: lease}}
	b.Extend(ctx, batch)
	return batch[0].Err
}

// Four locked jobs occupy a pool of four for longer than the TTL.
func TestRenewalWithBusyPool(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	const ttl = 6 * time.Second
	pool := r.pool("&pool_max_conns=4&application_name=busy")
	db := r.openDB(r.s.URL("postgres"), 4)
	cfg := &dlm.LockConfig{RenewInterval: time.Second / 2}
	overPgx := r.manager(pool, cfg, nil)
	overSQL := r.Manage(r.sqlBackend(db, r.openDB(r.s.URL("postgres"), 1)), cfg)
	var locks []*dlm.Lock
	var finish []func()
	endJobs := sync.OnceFunc(func() {
		for _, f := range finish {
			f()
		}
	})
	defer endJobs()
	for i := range 4 {
		locks = append(locks, r.Acquire(overPgx, fmt.Sprint("pgx", i), ttl), r.Acquire(overSQL, fmt.Sprint("sql", i), ttl))
		conn, err := pool.Acquire(t.Context())
		r.Must(err)
		sqlConn, err := db.Conn(t.Context())
		r.Must(err)
		finish = append(finish, conn.Release, func() { sqlConn.Close() })
	}
	r.StaysHeld(r.plain(), ttl+time.Second, locks[0])
	r.Held(locks...)

	endJobs()
	r.Must(overPgx.Close(r.Ctx()))
	pool.Close()
	r.Until("the renewal connection is closed", func() bool {
		return len(r.s.MustDo("postgres", "select from pg_stat_activity where application_name = 'busy'")) == 0
	})
}

func TestRenewalWithoutRenewalDB(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	db, err := sql.Open("postgres", r.s.URL("postgres")) // lib/pq hides its configuration
	r.Must(err)
	defer db.Close()
	db.SetMaxOpenConns(1)
	b := r.sqlBackend(db, nil)
	r.wantText(r.Finding(b, "renewals").Fix, "Options.RenewalDB")
	lease := r.Granted(b, alone("k", "a"))
	conn, err := db.Conn(t.Context())
	r.Must(err)
	defer conn.Close()
	r.wantText(fmt.Sprint(renew(cancelOnWait(t.Context()), b, lease)), "waiting for a connection", "Options.RenewalDB")
	if _, err := pglock.NewDB(db, &pglock.Options{RenewalDB: db}); !errors.Is(err, driver.ErrInvalid) {
		t.Errorf("the same handle twice: got %v, want ErrInvalid", err)
	}
}

// The renewal must reach the server although no response gets back, so nothing may precede it.
func TestRenewalTakesOneRoundTrip(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	proxy := servers.StartProxy(t, r.s.Addr())
	b := r.tables(newPool(t, strings.Replace(r.s.URL("postgres"), r.s.Addr(), proxy.Addr(), 1), nil), nil)
	lease := r.Granted(b, alone("k", "a"))
	r.Must(renew(r.Ctx(), b, lease))
	time.Sleep(2 * time.Second) // pgx pings a connection that has been idle for a second
	witness := r.plain()
	proxy.Hold(servers.Down)
	defer proxy.Resume()
	lease.TTL = 2 * time.Hour
	renewed := make(chan error, 1)
	go func() { renewed <- renew(t.Context(), b, lease) }()
	r.Until("the server has the renewal", func() bool {
		info, err := witness.GetLock(r.Ctx(), lease.Key)
		return err == nil && len(info.Holders) == 1 && info.Holders[0].Remaining > time.Hour
	})
	proxy.Resume()
	r.Must(<-renewed)
}

// If the server refuses another connection, renewals use the application's pool.
func TestRenewalAtConnectionLimit(t *testing.T) {
	t.Parallel()
	r := newFixture(t, private)
	grants, err := pglock.GrantSQL("single", nil)
	r.Must(err)
	r.s.MustDo("postgres", "create role single login connection limit 1;"+grants)
	b := r.tables(newPool(t, r.s.URLFor("single", "", "postgres"), nil), nil)
	r.Must(renew(r.Ctx(), b, r.Granted(b, alone("k", "a"))))
}

// Without auto-renewal, a lock lasts its TTL even if the session timeout is shorter.
func TestAdvisoryAutoRenewOff(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	const ttl = 8 * time.Second
	m := r.advise(r.pool(""), &dlm.LockConfig{AutoRenew: dlm.Off}, &pglock.AdvisoryOptions{SessionTimeout: 6 * time.Second})
	start := time.Now()
	l := r.Acquire(m, "k", ttl)
	r.LastedItsTTL(l, start, time.Now())
	r.unlocked(1)
}
