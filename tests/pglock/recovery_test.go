package pglock_test

import (
	"context"
	"errors"
	"fmt"
	"net"
	"strconv"
	"sync/atomic"
	"syscall"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// An uncommitted transaction owns the WAL record that covers the next sequence
// values, so a crash loses that record.
func TestAdvisoryTokensAfterCrash(t *testing.T) {
	t.Parallel()
	r := newFixture(t, durable)
	for _, drawn := range []int{1, 33*400 + 1} { // below and above the session's ceiling
		a := r.advisory(r.pool(""), nil)
		warmUp(t, a)
		r.s.MustDo("postgres", "checkpoint")
		r.pauseWALWriter()
		r.begin(fmt.Sprintf("select count(nextval('dlm.adv_numbers')) from generate_series(1, %d)", drawn))
		var last driver.Lease
		for range 5 {
			last = r.Granted(a, alone("b", "before"))
			r.Must(a.Release(t.Context(), last))
		}
		r.s.Restart()
		a = r.advisory(r.pool(""), nil)
		next := r.Granted(a, alone("b", "after"))
		if next.Token <= last.Token {
			t.Errorf("%d uncommitted values: token %d follows %d", drawn, next.Token, last.Token)
		}
		r.Must(a.Release(t.Context(), next))
	}
}

// pauseWALWriter stops the WAL writer while it is idle, and so holds no lock.
func (r *fixture) pauseWALWriter() {
	r.Helper()
	const query = "select pid, wait_event_type from pg_stat_activity where backend_type = 'walwriter'"
	r.Until("the WAL writer is idle", func() bool {
		rows := r.s.MustDo("postgres", query)
		if len(rows) == 0 {
			return false
		}
		pid, err := strconv.Atoi(rows[0][0])
		r.Must(err)
		resume := r.s.PauseSession(pid)
		idle := r.s.MustDo("postgres", query)[0][1] == "Activity"
		if !idle {
			resume()
		}
		return idle
	})
}

// The old primary turns read-only and keeps its connections. Locks in tables survive.
// Advisory locks are lost, because they exclude nobody on the new primary.
func TestSwitchover(t *testing.T) {
	t.Parallel()
	r := newFixture(t, durable)
	replica := servers.StartPostgres(t, &servers.PostgresConfig{ReplicaOf: r.s, Durable: true})
	both := fmt.Sprintf("postgres://postgres@%s,%s/postgres?sslmode=disable&target_session_attrs=read-write", r.s.Addr(), replica.Addr())
	pool := newPool(t, both, nil)
	tables, advisory := r.manager(pool, retryForever, nil), r.advise(pool, nil, nil)
	overPgx := r.Acquire(tables, "pgx", time.Minute)
	overSQL := r.Acquire(r.Manage(r.sqlBackend(r.openDB(both, 4), nil), nil), "sql", time.Minute)
	inSession := r.Acquire(advisory, "advisory", time.Minute)
	r.survived(overPgx) // opens the renewal connection
	waiter := r.AcquireAsync(tables, "pgx", time.Minute)
	r.awaitListener(r.s)

	r.s.MustDo("postgres", "alter system set default_transaction_read_only = on")
	r.s.MustDo("postgres", "select pg_reload_conf()")
	r.Until("the primary is read-only", func() bool { return r.s.MustDo("postgres", "show transaction_read_only")[0][0] == "on" })
	r.awaitReplay(replica)
	replica.Promote()

	r.survived(overPgx)
	r.survived(overSQL)
	r.awaitListener(replica)
	r.Release(overSQL)
	r.Release(overPgx)
	if next := r.Await(waiter, "the waiter"); next.Token <= overPgx.Token {
		t.Errorf("token %d follows %d", next.Token, overPgx.Token)
	}
	r.Lost(inSession, driver.ReasonSession)
	if next := r.Acquire(advisory, "advisory", time.Minute); next.Token <= inSession.Token {
		t.Errorf("advisory token %d follows %d", next.Token, inSession.Token)
	}
	r.Refused(r.advisory(pool, nil), alone("advisory", "other"))
}

// awaitListener waits for the LISTEN connection of a table-mode backend.
func (r *fixture) awaitListener(s *servers.Postgres) {
	r.Helper()
	r.Until("the manager listens on "+s.Addr(), func() bool {
		return len(s.MustDo("postgres", `select from pg_stat_activity where query like 'listen "%' or query like '%SHOW transaction_read_only'`)) > 0
	})
}

func (r *fixture) awaitReplay(replica *servers.Postgres) {
	r.Helper()
	end := r.s.MustDo("postgres", "select pg_current_wal_lsn()")[0][0]
	r.Until("the replica has caught up", func() bool {
		return replica.MustDo("postgres", "select (pg_last_wal_replay_lsn() >= '"+end+"')::text")[0][0] == "true"
	})
}

// A request stalls on its connection until after its owner has withdrawn.
func TestLateRequestIsSkipped(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	stalled := newCut(t, r.s.Addr())
	config := r.pool("").Config()
	config.ShouldPing = func(context.Context, pgxpool.ShouldPingParams) bool { return false }
	var onWrite atomic.Pointer[context.CancelFunc]
	dial := dialOnce(func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := stalled.dial(ctx, network, addr)
		return writeCanceler{conn, &onWrite}, err
	})
	var dials atomic.Int64
	config.BeforeConnect = func(_ context.Context, c *pgx.ConnConfig) error {
		if dials.Add(1) == 1 {
			c.DialFunc, c.RuntimeParams["application_name"] = dial, "stalled"
		}
		return nil
	}
	pool, err := pgxpool.NewWithConfig(t.Context(), config)
	r.Must(err)
	t.Cleanup(pool.Close)
	b := r.tables(pool, nil)
	// Slow requests make the backend overestimate the server's clock, and so the expiry time.
	stalled.proxy.Delay(servers.Up, 100*time.Millisecond)
	r.Granted(b, alone("prepare", "a"))
	stalled.proxy.Delay(servers.Up, 0)

	stalled.proxy.Hold(servers.Up)
	ctx, cancel := context.WithCancel(t.Context())
	defer cancel()
	onWrite.Store(&cancel)
	if _, err := b.Acquire(ctx, alone("k", "late")); err == nil || errors.Is(err, driver.ErrNotApplied) {
		t.Fatalf("got %v, want an unknown outcome", err)
	}
	r.Must(b.Release(r.Ctx(), driver.Lease{Key: "k", Owner: "late"}))
	stalled.proxy.Resume()
	r.Until("the server has read the stalled connection to its end", func() bool {
		return len(r.s.MustDo("postgres", "select from pg_stat_activity where application_name = 'stalled'")) == 0
	})
	r.Granted(b, alone("k", "next"))
}

// dialOnce refuses the second connection, on which pgx would cancel the statement.
func dialOnce(dial pgconnDial) pgconnDial {
	var used atomic.Bool
	return func(ctx context.Context, network, addr string) (net.Conn, error) {
		if used.Swap(true) {
			return nil, net.ErrClosed
		}
		return dial(ctx, network, addr)
	}
}

// A jump of the server's clock makes one request look late. The retry succeeds.
func TestRequestAfterClockJump(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	r.s.MustDo("postgres", `create table jump as select interval '0' as ahead;
		create function statement_timestamp() returns timestamptz stable language sql
		as 'select pg_catalog.statement_timestamp() + ahead from jump'`)
	b := r.tables(r.pool("&search_path=public,pg_catalog"), nil)
	r.Granted(b, alone("first", "a"))
	for name, acquire := range map[string]func(driver.Request) error{
		"Acquire": func(req driver.Request) error {
			_, err := b.Acquire(t.Context(), req)
			return err
		},
		"AcquireAll": func(req driver.Request) error {
			_, err := b.AcquireAll(t.Context(), []driver.Request{req, alone("second", req.Owner+"2")})
			return err
		},
	} {
		r.s.MustDo("postgres", "update jump set ahead = ahead + '1 hour'")
		if err := acquire(alone(name, "skipped")); !errors.Is(err, driver.ErrNotApplied) {
			t.Errorf("%s: got %v, want ErrNotApplied", name, err)
		}
		r.Must(acquire(alone(name, "granted")))
	}
}

func TestStoppedServerIsUnreachable(t *testing.T) {
	t.Parallel()
	r := newFixture(t, private)
	all := append(r.bothModes(r.pool("")), r.sqlBackend(r.openDB(r.s.URL("postgres"), 2), nil))
	for i, b := range all {
		r.Granted(b, alone(strconv.Itoa(i), "a"))
	}
	r.s.Stop(syscall.SIGINT)
	for _, b := range all {
		contexts := []context.Context{r.Ctx(), r.Ctx(), r.Ctx(), r.Ctx()}
		if b.Properties().SessionLeases {
			contexts = append(contexts, cancelOnWait(t.Context())) // ends during the reconnect backoff
		}
		for _, ctx := range contexts {
			_, err := b.Acquire(ctx, alone("k", "a"))
			if !errors.As(err, new(*driver.UnreachableError)) && !errors.As(err, new(*net.OpError)) {
				t.Errorf("%T: got %v, want an unreachable store", b, err)
			}
		}
	}
}
