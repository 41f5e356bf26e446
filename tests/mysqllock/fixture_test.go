package mysqllock_test

import (
	"context"
	"database/sql"
	"errors"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/go-dlm/dlm/backends/mysqllock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// fixture is one test's prefix on a server.
type fixture struct {
	rig.Fixture
	server *servers.MySQL
	opts   mysqllock.Options
}

func newFixture(t *testing.T, s *servers.MySQL) *fixture {
	return &fixture{rig.Fixture{T: t}, s, mysqllock.Options{Prefix: rig.Namespace()}}
}

// run runs a subtest with a prefix of its own.
func (f *fixture) run(name string, test func(*fixture)) {
	f.Run(name, func(t *testing.T) { test(newFixture(t, f.server)) })
}

// on returns the same locks on another server.
func (f *fixture) on(s *servers.MySQL) *fixture { return &fixture{f.Fixture, s, f.opts} }

func (f *fixture) do(text string) [][]string {
	f.Helper()
	rows, err := f.server.Do(f.Ctx(), text)
	if err != nil {
		f.Fatalf("%s: %v", text, err)
	}
	return rows
}

func (f *fixture) openDB(dsn string) *sql.DB {
	f.Helper()
	db, err := servers.OpenMySQL(dsn)
	f.Must(err)
	f.Cleanup(func() { db.Close() })
	return db
}

// db returns a pool with the driver's parameters.
func (f *fixture) db(params ...string) *sql.DB { return f.openDB(f.server.DSN("test", params...)) }

type countingConn struct {
	net.Conn
	writes *atomic.Int32
}

func (c countingConn) Write(p []byte) (int, error) {
	c.writes.Add(1)
	return c.Conn.Write(p)
}

// countingDB returns a pool, and the number of writes to its connections.
func (f *fixture) countingDB(addr string) (*sql.DB, *atomic.Int32) {
	config, err := mysql.ParseDSN("root@tcp(" + addr + ")/test")
	f.Must(err)
	writes := new(atomic.Int32)
	config.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		c, err := new(net.Dialer).DialContext(ctx, network, addr)
		return countingConn{c, writes}, err
	}
	connector, err := mysql.NewConnector(config)
	f.Must(err)
	db := sql.OpenDB(connector)
	f.Cleanup(func() { db.Close() })
	return db, writes
}

// createTable makes the fixture use a new table.
func (f *fixture) createTable(name string) {
	f.Helper()
	f.opts.Table = name
	f.Must(mysqllock.CreateSchema(f.Ctx(), f.db(), &f.opts))
}

func (f *fixture) over(db *sql.DB) *mysqllock.Backend {
	f.Helper()
	b, err := mysqllock.New(db, &f.opts)
	f.Must(err)
	f.Cleanup(func() { b.Close() })
	return b
}

// backend returns a new client.
func (f *fixture) backend(params ...string) *mysqllock.Backend { return f.over(f.db(params...)) }

func (f *fixture) openURL(url string) driver.Backend {
	f.Helper()
	b, err := dlmurl.OpenBackend(f.Ctx(), url)
	f.Must(err)
	f.Cleanup(func() { b.Close() })
	return b
}

// request is for a lease that outlasts the test.
func request(key, owner string) driver.Request {
	return driver.Request{Key: key, Owner: owner, TTL: time.Hour, Mode: driver.Exclusive, Limit: 1}
}

func (f *fixture) extend(b driver.Backend, lease driver.Lease) error {
	batch := []driver.Renewal{{Lease: lease}}
	b.Extend(f.Ctx(), batch)
	return batch[0].Err
}

// hasProblem asserts a ServerError whose message contains the text.
func (f *fixture) hasProblem(err error, want mysqllock.Problem, text string) {
	f.Helper()
	kind := driver.ErrInvalid
	if want == mysqllock.ProblemReadOnly {
		kind = driver.ErrNotApplied
	}
	if e, ok := errors.AsType[*mysqllock.ServerError](err); !ok || e.Problem != want || !errors.Is(err, kind) || !strings.Contains(err.Error(), text) {
		f.Errorf("got %v, want the problem %q with %q, matching %q", err, want, text, kind)
	}
}

// cannotLock asserts that a request fails with a problem.
func (f *fixture) cannotLock(b driver.Backend, want mysqllock.Problem, text string) {
	f.Helper()
	_, err := b.Acquire(f.Ctx(), request("refused", "a"))
	f.hasProblem(err, want, text)
}

// finds asserts the most severe finding of a check.
func (f *fixture) finds(b driver.Backend, check string, severity driver.Severity, text string) {
	f.Helper()
	checker, _ := driver.As[driver.Checker](b)
	got := f.Finding(checker, check)
	if got.Severity != severity || !strings.Contains(got.Detail, text) || (got.Fix == "") != (severity == driver.SeverityOK) {
		f.Errorf("got %+v, want %v with %q", got, severity, text)
	}
}
