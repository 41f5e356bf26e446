package mysqllock_test

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/go-dlm/dlm/backends/mysqllock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestReplicatedMySQL(t *testing.T)   { testReplicated(t, servers.StartMySQL) }
func TestReplicatedMariaDB(t *testing.T) { testReplicated(t, servers.StartMariaDB) }

// testReplicated runs the cases that change a primary or its replica, one at a time.
func testReplicated(t *testing.T, start product) {
	primary, replica := start(t, "--log-bin=binlog", "--sync-binlog=1"), start(t, "--read-only")
	replica.Follow(primary)
	newFixture(t, primary).createTable("")
	for _, c := range []struct {
		name string
		run  func(f, replica *fixture)
	}{
		{"BinlogFormats", testBinlogFormats},
		{"UnloggedSession", testUnloggedSession},
		{"Replica", testReplica},
		{"Demotion", testDemotion},
		{"SplittingProxy", testSplittingProxy},
		{"SemiSync", testSemiSync},
		{"Durability", testDurability},
		{"LaggingFailover", testLaggingFailover}, // it ends the replication
	} {
		t.Run(c.name, func(t *testing.T) {
			replica.CatchUp(primary)
			f := newFixture(t, primary)
			c.run(f, f.on(replica))
		})
	}
}

// set changes a global variable until the test ends.
func (f *fixture) set(name, value string) {
	f.Helper()
	if f.server.MariaDB {
		name = strings.Replace(name, "_source_", "_master_", 1)
	}
	old := f.do("SELECT @@GLOBAL." + name)[0][0]
	f.Cleanup(func() { f.do("SET GLOBAL " + name + " = " + old) })
	f.do("SET GLOBAL " + name + " = " + value)
}

// stop stops a replica's threads until the test ends.
func (f *fixture) stop() {
	f.do("STOP REPLICA")
	f.Cleanup(func() { f.do("START REPLICA") })
}

// The conditions that refuse a read-only server must not stop a read-only replica.
func testBinlogFormats(f, replica *fixture) {
	for _, format := range []string{"ROW", "MIXED", "STATEMENT"} {
		b := f.backend("binlog_format=" + format)
		f.Must(b.Release(f.Ctx(), f.Granted(b, request("released", format))))
		f.Must(f.extend(b, f.Granted(b, request(format, "a"))))
		f.finds(b, "rights", driver.SeverityOK, "")
		f.Must(b.Close())
	}
	replica.server.CatchUp(f.server)
	const all = "SELECT * FROM dlm_locks ORDER BY prefix, lock_key"
	if got, want := fmt.Sprint(replica.do(all)), fmt.Sprint(f.do(all)); got != want {
		f.Errorf("the replica has\n%s\nand the primary\n%s", got, want)
	}
}

// A grant that no replica receives would not survive a failover.
func testUnloggedSession(f, replica *fixture) {
	states := []string{"sql_log_bin = 0", "sql_log_bin = 0, autocommit = 0", "binlog_format = STATEMENT, timestamp = 1000000000"}
	if f.server.MariaDB {
		states = append(states, "skip_replication = 1", fmt.Sprint("server_id = ", replica.server.Port()))
		replica.do("STOP REPLICA; SET GLOBAL replicate_events_marked_for_skip = FILTER_ON_SLAVE; START REPLICA")
	}
	for _, state := range states {
		db := f.singleConnection()
		f.exec(db, "SET "+state)
		f.Granted(f.over(db), request(state, "a"))
		f.Refused(f.backend(), request(state, "b"))
	}
	replica.server.CatchUp(f.server)
	all := "SELECT * FROM dlm_locks WHERE prefix = '" + f.opts.Prefix + "' ORDER BY lock_key"
	if got, want := fmt.Sprint(replica.do(all)), fmt.Sprint(f.do(all)); got != want {
		f.Errorf("the replica has\n%s\nand the primary\n%s", got, want)
	}
}

// The server itself would let root write.
func testReplica(f, replica *fixture) {
	proxy := servers.StartProxy(f, replica.server.Addr())
	db := f.proxiedDB(proxy)
	f.fill(db, 4)
	b := f.over(db)
	proxy.Redirect(f.server.Addr()) // open connections stay with the replica
	f.cannotLock(b, mysqllock.ProblemReadOnly, "connect to the primary")
	f.Granted(b, request("k", "a"))

	f.finds(b, "replicas", driver.SeverityWarning, "asynchronous")
	f.finds(replica.backend(), "role", driver.SeverityCritical, "read-only")
	_, err := replica.backend().List(f.Ctx(), "", "", 1)
	f.hasProblem(err, mysqllock.ProblemReadOnly, "")
	f.hasProblem(mysqllock.CreateSchema(f.Ctx(), replica.db(), &mysqllock.Options{Table: "other"}), mysqllock.ProblemReadOnly, "")
	replica.set("read_only", "0")
	f.finds(replica.backend(), "role", driver.SeverityCritical, "replicates from another")
}

// A renewal is a single write, which must notice the demotion itself.
func testDemotion(f, _ *fixture) {
	for _, params := range []string{"", "autocommit=0", "binlog_format=STATEMENT", "rejectReadOnly=true"} {
		f.run(params, func(f *fixture) {
			b := f.backend(params)
			lease := f.Granted(b, request("k", "a"))
			f.set("read_only", "1")
			if err := f.extend(b, lease); !errors.Is(err, driver.ErrNotApplied) || !strings.Contains(err.Error(), "read-only") {
				f.Errorf("renewing on a read-only server: %v", err)
			}
			f.do("SET GLOBAL read_only = 0")
			f.Must(f.extend(b, lease))
		})
	}
}

// splitter connects as a proxy does that sends some queries to a replica.
type splitter struct {
	primary, replica string
	toReplica        func(query string) bool
}

func (splitter) Driver() sqldriver.Driver { return mysql.MySQLDriver{} }

func (s splitter) Connect(context.Context) (_ sqldriver.Conn, err error) {
	c := splitConn{toReplica: s.toReplica}
	if c.Conn, err = s.Driver().Open(s.primary); err == nil {
		c.replica, err = s.Driver().Open(s.replica)
	}
	return c, err
}

type splitConn struct {
	sqldriver.Conn // to the primary
	replica        sqldriver.Conn
	toReplica      func(query string) bool
}

func (c splitConn) Close() error { return errors.Join(c.Conn.Close(), c.replica.Close()) }

func (c splitConn) ExecContext(ctx context.Context, query string, args []sqldriver.NamedValue) (sqldriver.Result, error) {
	return c.Conn.(sqldriver.ExecerContext).ExecContext(ctx, query, args)
}

func (c splitConn) QueryContext(ctx context.Context, query string, args []sqldriver.NamedValue) (sqldriver.Rows, error) {
	conn := c.Conn
	if c.toReplica(query) {
		conn = c.replica
	}
	return conn.(sqldriver.QueryerContext).QueryContext(ctx, query, args)
}

func testSplittingProxy(f, replica *fixture) {
	pool := func(toReplica func(string) bool, params ...string) *sql.DB {
		db := sql.OpenDB(splitter{f.server.DSN("test", params...), replica.server.DSN("test", params...), toReplica})
		f.Cleanup(func() { db.Close() })
		return db
	}
	anySelect := func(query string) bool { return strings.HasPrefix(query, "SELECT") }
	plainSelect := func(query string) bool { return anySelect(query) && !strings.HasSuffix(query, "FOR UPDATE") }
	replica.stop()
	lease := f.Granted(f.backend(), request("k", "a"))

	usual := f.over(pool(plainSelect))
	f.Refused(usual, request("k", "b"))
	f.Must(f.extend(usual, lease))
	if list, err := usual.List(f.Ctx(), "", "", 10); err != nil || len(list) != 1 {
		f.Errorf("List = %+v, %v", list, err)
	}
	for _, params := range []string{"", "autocommit=0", "completion_type=CHAIN", "binlog_format=STATEMENT"} {
		f.Granted(f.over(pool(plainSelect, params)), request("other"+params, "b"))
	}
	created := &mysqllock.Options{Table: rig.Namespace()}
	f.Must(mysqllock.CreateSchema(f.Ctx(), pool(plainSelect), created))
	if err := mysqllock.CreateSchema(f.Ctx(), pool(anySelect), created); !errors.Is(err, driver.ErrNotApplied) {
		f.Errorf("checking a table that the replica lacks: %v", err)
	}

	// The replica has no row for the key, which must not count as a loss.
	f.hasProblem(f.extend(f.over(pool(anySelect)), lease), mysqllock.ProblemReadOnly, "")
}

func testSemiSync(f, replica *fixture) {
	f.set("rpl_semi_sync_source_timeout", "3600000")
	f.set("rpl_semi_sync_source_enabled", "1")
	b := f.backend()
	f.Must(b.Release(f.Ctx(), f.Granted(b, request("k", "first"))))
	f.finds(b, "replicas", driver.SeverityWarning, "after 3600000 ms")

	for _, kill := range []string{"QUERY", "CONNECTION"} {
		f.run(kill, func(f *fixture) { testKilledCommit(f, f.on(replica.server), f.backend(), kill) })
		// A pool that nobody shares has simpler statements.
		f.run(kill+" from a URL", func(f *fixture) {
			testKilledCommit(f, f.on(replica.server), f.openURL(f.server.URL("prefix="+f.opts.Prefix)), kill)
		})
	}

	for _, keys := range []int{1, 5} {
		f.run(fmt.Sprint("renewal of ", keys), func(f *fixture) { testUnacknowledgedRenewal(f, f.on(replica.server), keys) })
	}

	replica.stop()
	f.set("rpl_semi_sync_source_timeout", "1")
	f.Granted(b, request("k", "a"))
	f.finds(b, "replicas", driver.SeverityWarning, "fallen back to asynchronous")
}

// A commit that no replica has acknowledged is no grant, also when the owner asks again.
func testKilledCommit(f, replica *fixture, b driver.Backend, kill string) {
	f.Must(b.Release(f.Ctx(), f.Granted(b, request("k", "first"))))
	replica.stop()
	done, ctx := make(chan error, 1), f.Ctx()
	acquire := func() {
		_, err := b.Acquire(ctx, request("k", "a"))
		done <- err
	}
	waiting := func() [][]string {
		return f.do("SELECT id FROM information_schema.processlist WHERE state LIKE 'Waiting for semi-sync ACK%'")
	}
	for range 2 {
		go acquire()
		f.Until("the commit waits for the replica", func() bool { return len(waiting()) > 0 || len(done) > 0 })
		for _, row := range waiting() {
			f.do("KILL " + kill + " " + row[0])
		}
		if !f.server.MariaDB && kill == "QUERY" {
			if len(waiting()) == 0 || len(done) > 0 {
				f.Fatal("MySQL has stopped waiting for the replica")
			}
			replica.do("START REPLICA")
			f.Must(<-done)
			return
		}
		if err := <-done; err == nil || errors.Is(err, driver.ErrNotApplied) || errors.Is(err, driver.ErrInvalid) {
			f.Fatalf("got %v, want an unknown outcome", err)
		}
		if !f.server.MariaDB {
			return // the commit goes on waiting, and its row lock blocks the repeat
		}
		// KILL closes the connection first, so the next round could take this session for its own.
		f.Until("the killed session has stopped waiting", func() bool { return len(waiting()) == 0 })
	}
}

// With AFTER_COMMIT, the repeat of a renewal finds the first write, which no replica has.
func testUnacknowledgedRenewal(f, replica *fixture, keys int) {
	f.set("rpl_semi_sync_source_wait_point", "AFTER_COMMIT")
	b := f.backend()
	batch := f.holdKeys(b, keys, time.Hour)
	replica.stop()
	done, ctx := make(chan error, 2), f.Ctx()
	version := func() string {
		return f.do("SELECT version FROM test.dlm_locks WHERE prefix = '" + f.opts.Prefix + "' AND lock_key = '0'")[0][0]
	}
	for range 2 {
		before := version()
		go func() {
			batch := slices.Clone(batch)
			b.Extend(ctx, batch)
			done <- batch[0].Err
		}()
		f.Until("the renewal is written", func() bool { return version() != before || len(done) > 0 })
		if len(done) > 0 {
			f.Fatalf("a renewal returned %v without the replica", <-done)
		}
	}
	replica.do("START REPLICA")
	f.Must(<-done)
	f.Must(<-done)
}

func testDurability(f, _ *fixture) {
	for _, c := range [][2]string{{"innodb_flush_log_at_trx_commit", "0"}, {"innodb_flush_log_at_trx_commit", "2"}, {"sync_binlog", "0"}} {
		f.run(c[0]+c[1], func(f *fixture) {
			f.set(c[0], c[1])
			f.finds(f.backend(), "durability", driver.SeverityWarning, c[0]+" is "+c[1])
		})
	}
	b := f.backend()
	lease := f.Granted(b, request("k", "a"))
	f.server.Restart() // with SIGKILL
	f.Refused(f.backend(), request("k", "b"))
	f.Must(f.extend(b, lease))
}

func TestMultiPrimary(t *testing.T) {
	for kind, start := range map[string]func(*testing.T) *servers.MySQL{
		"Galera": func(t *testing.T) *servers.MySQL {
			port := servers.PortRange(t, 2)
			return servers.StartMariaDB(t, "--wsrep-on=ON", "--wsrep-provider=/usr/lib/galera/libgalera_smm.so", "--binlog-format=ROW",
				"--wsrep-cluster-address=gcomm://", fmt.Sprintf("--wsrep-node-address=127.0.0.1:%d", port),
				fmt.Sprintf("--wsrep-provider-options=gmcast.listen_addr=tcp://127.0.0.1:%d;gcache.size=8M", port))
		},
		"multi-primary replication group": func(t *testing.T) *servers.MySQL {
			return servers.StartMySQL(t, "--plugin-load-add=group_replication.so", "--group-replication-start-on-boot=OFF",
				"--group-replication-group-name=aaaaaaaa-aaaa-aaaa-aaaa-aaaaaaaaaaaa", "--group-replication-single-primary-mode=OFF")
		},
	} {
		t.Run(kind, func(t *testing.T) {
			s := start(t)
			f := newFixture(t, s)
			f.Until("the server accepts writes", func() bool { return mysqllock.CreateSchema(f.Ctx(), f.db(), nil) == nil })
			refusing, allowing := f.openURL(s.URL()), f.openURL(s.URL("allow_multi_primary=true"))
			f.cannotLock(refusing, mysqllock.ProblemMultiPrimary, "allow_multi_primary=true")
			f.Granted(allowing, request("k", "a"))
			f.finds(refusing, "cluster", driver.SeverityCritical, kind)
			f.finds(allowing, "cluster", driver.SeverityCritical, kind)
			if !s.MariaDB {
				f.do("SET GLOBAL group_replication_single_primary_mode = ON")
				f.Refused(refusing, request("k", "b"))
				f.finds(refusing, "cluster", driver.SeverityOK, "")
				f.set("group_replication_consistency", "EVENTUAL")
				f.finds(f.backend(), "cluster", driver.SeverityWarning, "EVENTUAL")
			}
		})
	}
}

// The new primary lacks the last grant, and has the very row that the next client wrote last.
func testLaggingFailover(f, replica *fixture) {
	proxy := servers.StartProxy(f, f.server.Addr())
	db := f.proxiedDB(proxy)
	db.SetMaxIdleConns(0)
	clients := map[string]driver.Backend{"known": f.over(db), "new": f.over(db)}
	f.Must(clients["known"].Release(f.Ctx(), f.Granted(clients["known"], request("known", "a"))))
	other := f.backend()
	f.Must(other.Release(f.Ctx(), f.Granted(other, request("new", "a"))))
	replica.server.CatchUp(f.server)
	replica.do("STOP REPLICA")
	replica.set("read_only", "0")
	lost := make(map[string]int64)
	for key := range clients {
		lost[key] = f.Granted(other, request(key, "lost")).Token
	}
	proxy.Redirect(replica.server.Addr())
	// A client that has verified the old primary must verify the new one too.
	replica.do("ALTER TABLE dlm_locks ENGINE = MyISAM")
	f.cannotLock(clients["known"], mysqllock.ProblemWrongTable, "MyISAM")
	replica.do("ALTER TABLE dlm_locks ENGINE = InnoDB")
	for key, b := range clients {
		if token := f.Granted(b, request(key, "b")).Token; token <= lost[key] {
			f.Errorf("key %q: token %d follows %d", key, token, lost[key])
		}
	}
}
