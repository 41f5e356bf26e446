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

	_ "github.com/lib/pq" // a driver without access to pgx

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// tableClients open table mode over each kind of pool, with up to size connections.
var tableClients = map[string]func(r *fixture, url string, size int) driver.Backend{
	"URL": func(r *fixture, url string, size int) driver.Backend {
		return r.openURL(fmt.Sprint(url, "&pool_max_conns=", size))
	},
	"pool": func(r *fixture, url string, size int) driver.Backend {
		return r.tables(newPool(r.T, fmt.Sprint(url, "&pool_max_conns=", size), nil), nil)
	},
	"stdlib": func(r *fixture, url string, size int) driver.Backend { return r.sqlBackend(r.openDB(url, size), nil) },
	"pq": func(r *fixture, url string, size int) driver.Backend {
		db, err := sql.Open("postgres", url)
		r.Must(err)
		db.SetMaxOpenConns(size)
		db.SetMaxIdleConns(size)
		r.Cleanup(func() { db.Close() })
		return r.sqlBackend(db, nil)
	},
}

// eachClient runs a test for each kind of pool, with a role of that name.
func (r *fixture) eachClient(run func(r *fixture, role string, open func(url string, size int) driver.Backend)) {
	for name, open := range tableClients {
		role := strings.ToLower(name)
		r.addRole(role, "")
		r.Run(name, func(t *testing.T) {
			t.Parallel()
			r := fixtureOn(t, r.s)
			run(r, role, func(url string, size int) driver.Backend { return open(r, url, size) })
		})
	}
}

func (r *fixture) addRole(role, options string) {
	r.Helper()
	grants, err := pglock.GrantSQL(role, nil)
	r.Must(err)
	r.s.MustDo("postgres", "create role "+role+" login "+options+";"+grants)
}

func (r *fixture) sessions(role, condition string) int {
	r.Helper()
	return len(r.s.MustDo("postgres", "select from pg_stat_activity where usename = '"+role+"' and "+condition))
}

// fillPool makes a backend open n connections, with calls that wait for locked rows.
func (r *fixture) fillPool(b driver.Backend, role string, n int) {
	r.Helper()
	r.whileFull(b, role, n, func() {})
}

// whileFull is fillPool, and calls f while the calls wait.
func (r *fixture) whileFull(b driver.Backend, role string, n int, f func()) {
	r.Helper()
	for i := range n {
		r.Must(b.Release(r.Ctx(), r.Granted(b, alone(fmt.Sprint(role, " fill ", i), "a"))))
	}
	tx := r.begin("select from dlm.keys where key like '" + role + " fill %'::bytea for update")
	var wg sync.WaitGroup
	for i := range n {
		wg.Go(func() {
			withdrawal := driver.Lease{Key: fmt.Sprint(role, " fill ", i), Owner: "a"}
			for errors.Is(b.Release(r.Context(), withdrawal), driver.ErrNotApplied) && r.Context().Err() == nil {
				continue // the server has timed the wait out
			}
		})
	}
	r.Until("the pool is full", func() bool { return r.sessions(role, "wait_event_type = 'Lock'") == n })
	f()
	r.Must(tx.Rollback(r.Ctx()))
	wg.Wait()
}

// awaitRenewal waits for a renewal that starts after now.
func (r *fixture) awaitRenewal(l *dlm.Lock) {
	r.Helper()
	after := time.Now().Add(l.TTL)
	r.Until("the lock is renewed", func() bool { return l.Deadline().After(after) || l.Err() != nil })
	r.Must(l.Err())
}

func proxyURL(p *servers.Proxy, role string) string {
	return "postgres://" + role + "@" + p.Addr() + "/postgres?sslmode=disable"
}

// Waiting, the hand-over, renewals and the release of a backend from a URL share a connection.
func TestURLNeedsOneConnection(t *testing.T) {
	t.Parallel()
	r := newFixture(t, private)
	r.addRole("app", "")
	held := r.Acquire(r.plain(), "k", time.Minute)
	waiter := r.AcquireAsync(r.Manage(r.openURL(r.s.URLFor("app", "", "postgres")), nil), "k", time.Minute)
	r.awaitListener(r.s)
	r.release(held)
	next := r.Await(waiter, "the waiter")
	r.Must(next.Extend(r.Ctx(), time.Minute))
	r.release(next)
	r.Until("there is one connection", func() bool { return r.sessions("app", "true") == 1 })
}

// The connections that were opened for overlapping calls are closed when those have ended.
func TestURLReturnsToOneConnection(t *testing.T) {
	t.Parallel()
	shared := newFixture(t, private)
	for name, overlap := range map[string]func(r *fixture, b driver.Backend, role string){
		"two_calls":   func(r *fixture, b driver.Backend, role string) { r.fillPool(b, role, 2) },
		"three_calls": func(r *fixture, b driver.Backend, role string) { r.fillPool(b, role, 3) },
		"renewal": func(r *fixture, b driver.Backend, role string) {
			renewals := []driver.Renewal{{Lease: r.Granted(b, alone(role, "a"))}}
			r.whileFull(b, role, 1, func() {
				b.Extend(r.Ctx(), renewals)
				r.Must(renewals[0].Err)
			})
		},
	} {
		for role, listens := range map[string]bool{name: false, name + "_listening": true} {
			shared.addRole(role, "")
			t.Run(role, func(t *testing.T) {
				t.Parallel()
				r := fixtureOn(t, shared.s)
				b := r.openTables(r.s.URLFor(role, "", "postgres") + "&pool_max_conns=3")
				if listens {
					r.subscribe(b)
				}
				overlap(r, b, role)
				r.Until("one connection is left", func() bool { return r.sessions(role, "true") == 1 })
			})
		}
	}
}

// subscribe listens as the manager "m" until the test ends. It returns the events after
// EventUp, and closes the channel if the subscription fails.
func (r *fixture) subscribe(b driver.Backend) <-chan driver.Event {
	r.Helper()
	events := make(chan driver.Event, 8)
	go func() {
		defer close(events)
		_ = b.(driver.Notifier).Listen(r.Context(), "m", func(e driver.Event) { events <- e })
	}()
	if e := r.nextEvent(events); e.Kind != driver.EventUp {
		r.Fatalf("got %+v, want EventUp", e)
	}
	return events
}

func (r *fixture) nextEvent(events <-chan driver.Event) (e driver.Event) {
	r.Helper()
	select {
	case e = <-events:
	case <-time.After(rig.Timeout):
		r.Fatal("no event")
	}
	return e
}

// With one connection allowed, concurrent calls, waiters and renewals take turns on it.
func TestConnectionLimit(t *testing.T) {
	t.Parallel()
	newFixture(t, private).eachClient(func(r *fixture, role string, open func(string, int) driver.Backend) {
		r.s.MustDo("postgres", "alter role "+role+" connection limit 0")
		b := open(r.s.URLFor(role, "", "postgres"), 4)
		_, err := b.Acquire(r.Ctx(), alone(role, "a"))
		if !errors.Is(err, driver.ErrNotApplied) || !strings.Contains(err.Error(), "too many connections") {
			r.Fatalf("got %v, want a passing failure that names the limit", err)
		}
		r.s.MustDo("postgres", "alter role "+role+" connection limit 1")
		m := r.Manage(b, &dlm.LockConfig{RenewInterval: 200 * time.Millisecond})
		held := r.Acquire(m, role, time.Minute)
		waiter := r.AcquireAsync(m, role, time.Minute)
		var wg sync.WaitGroup
		for i := range 4 {
			wg.Go(func() {
				if _, err := b.Acquire(r.Context(), alone(fmt.Sprint(role, i), "a")); err != nil {
					r.Error(err)
				}
			})
		}
		wg.Wait()
		r.awaitRenewal(held)
		r.release(held)
		r.release(r.Await(waiter, "the waiter"))
	})
}

// The listener or the renewals may have taken the last connection that the server allows.
func TestLastConnectionIsOutsideThePool(t *testing.T) {
	t.Parallel()
	r := newFixture(t, private)
	for role, occupy := range map[string]func(b *pglock.Backend, lease driver.Lease){
		"listener": func(b *pglock.Backend, _ driver.Lease) { r.subscribe(b) },
		"renewals": func(b *pglock.Backend, lease driver.Lease) { b.Extend(r.Ctx(), []driver.Renewal{{Lease: lease}}) },
	} {
		r.addRole(role, "")
		pool := newPool(t, r.s.URLFor(role, "", "postgres"), nil)
		b := r.tables(pool, nil)
		lease := r.Granted(b, alone(role, "a"))
		occupy(b, lease)
		r.s.MustDo("postgres", "alter role "+role+" connection limit 1")
		pool.Reset()
		r.Must(b.Release(r.Ctx(), lease))
	}
}

// All open connections go silent, as behind a NAT gateway that has forgotten them.
func TestSilentConnections(t *testing.T) {
	t.Parallel()
	newFixture(t, private).eachClient(func(r *fixture, role string, open func(string, int) driver.Backend) {
		for _, size := range []int{1, 8} {
			if size == 1 && (role == "pq" || role == "stdlib") {
				continue // without RenewalDB, the waiter's request blocks the only connection
			}
			r.Run(fmt.Sprint(size), func(t *testing.T) {
				t.Parallel()
				r, key := fixtureOn(t, r.s), fmt.Sprint(role, size)
				r.s.MustDo("postgres", "create role "+key+" login in role "+role)
				proxy := servers.StartProxy(t, r.s.Addr())
				b := open(proxyURL(proxy, key), size)
				m := r.Manage(b, nil)
				defer proxy.Reset() // so that the pools can close
				other := r.Acquire(r.plain(), key+" awaited", time.Minute)
				waiter := r.AcquireAsync(m, key+" awaited", time.Minute)
				r.queued(r.backend(), key+" awaited", 1)
				r.fillPool(b, key, size)
				held := r.Acquire(m, key, 10*time.Second)
				r.Must(held.Extend(r.Ctx(), 10*time.Second))

				proxy.Strand()
				r.release(other)
				r.awaitRenewal(held)
				next := r.Await(waiter, "the waiter")
				r.release(held)
				r.release(next)
			})
		}
	})
}

// The address leads to a standby at first, and to the primary later.
func TestFirstContactWithStandby(t *testing.T) {
	t.Parallel()
	r := newFixture(t, private)
	standby := servers.StartPostgres(t, &servers.PostgresConfig{ReplicaOf: r.s})
	r.awaitReplay(standby)
	standby.Detach()
	r.Granted(r.backend(), alone("only on the primary", "a"))
	proxy := servers.StartProxy(t, standby.Addr())
	url := proxyURL(proxy, "postgres")
	redirected := []driver.Backend{r.openURL(url + "&mode=advisory")}
	promoted := []driver.Backend{r.openURL(standby.URL("postgres") + "&mode=advisory")}
	for _, open := range tableClients {
		redirected, promoted = append(redirected, open(r, url, 2)), append(promoted, open(r, standby.URL("postgres"), 2))
	}
	for _, b := range append(redirected, promoted...) {
		_, err := b.Acquire(r.Ctx(), alone("k", "a"))
		r.wantProblem(err, pglock.ProblemReadOnly, "standby")
	}
	reader := r.openTables(url)
	_, err := reader.List(r.Ctx(), "", "", 0)
	r.Must(err)

	proxy.Redirect(r.s.Addr())
	standby.Promote()
	for i, b := range append(redirected, promoted...) {
		r.Release(r.Acquire(r.Manage(b, nil), fmt.Sprint(i), time.Minute))
	}
	if list, err := reader.List(r.Ctx(), "only", "", 0); err != nil || len(list) != 1 {
		t.Errorf("a client that only reads sees %v, %v", list, err)
	}
}

// One refused write removes all pooled connections to a former primary.
func TestFullPoolAtDemotedPrimary(t *testing.T) {
	t.Parallel()
	r := newFixture(t, private)
	next := newFixture(t, private)
	proxy := servers.StartProxy(t, r.s.Addr())
	var backends []driver.Backend
	for name, open := range tableClients {
		role := strings.ToLower(name)
		r.addRole(role, "")
		next.addRole(role, "")
		backends = append(backends, open(r, proxyURL(proxy, role), 4))
		r.fillPool(backends[len(backends)-1], role, 4)
	}
	r.s.Set("default_transaction_read_only", "on")
	proxy.Redirect(next.s.Addr())
	for _, b := range backends {
		r.wantProblem(b.Release(context.Background(), driver.Lease{Key: "k", Owner: "a"}), pglock.ProblemReadOnly)
	}
	r.Until("no client is connected to the former primary", func() bool {
		return len(r.s.MustDo("postgres", "select from pg_stat_activity where usename <> 'postgres'")) == 0
	})
	for i, b := range backends {
		r.Granted(b, alone(fmt.Sprint(i), "a"))
	}
}

// A release on the listener's connection notifies that same connection.
func TestRequestsOnTheListener(t *testing.T) {
	t.Parallel()
	r := newFixture(t, private)
	standby := servers.StartPostgres(t, &servers.PostgresConfig{ReplicaOf: r.s})
	for name, url := range map[string]string{
		"Pgpool-II":    servers.StartPgpool(t, r.s, standby).URL("postgres"),
		"PgBouncer":    servers.StartPgBouncer(t, r.s, "session", 4).URL("postgres"),
		"serializable": r.s.URL("postgres") + "&default_transaction_isolation=serializable",
		"odd names":    r.s.URL("postgres") + "&create_schema=true&schema=a%22%241%27&prefix=%242",
	} {
		t.Run(name, func(t *testing.T) {
			r := fixtureOn(t, r.s)
			b := r.openTables(url)
			held, events := r.Granted(b, alone(name, "0")), r.subscribe(b)
			for i := range 20 {
				owner := fmt.Sprint(i + 1)
				r.Refused(b, driver.Request{Key: name, Owner: owner, TTL: time.Minute, Limit: 1, Enqueue: true, Manager: "m"})
				r.Must(b.Release(r.Ctx(), held))
				if held = r.nextEvent(events).Lease; held.Owner != owner {
					t.Fatalf("got %+v, want the grant of %s", held, owner)
				}
			}
			if info, err := b.Inspect(r.Ctx(), name); err != nil || len(info.Holders) != 1 || info.Holders[0].Token != held.Token {
				t.Errorf("got %+v, %v, want the holder %+v", info, err, held)
			}
		})
	}
}
