package pglock_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// localCommit makes a client's commits independent of the standby.
const localCommit = "&synchronous_commit=local"

// withoutStandby returns a server whose synchronous standby is missing, and which sends no
// warnings unless a client asks for them.
func withoutStandby(t *testing.T) *fixture {
	t.Helper()
	r := fixtureOn(t, serverFor(t, &servers.PostgresConfig{
		Settings: []string{"synchronous_standby_names=standby", "client_min_messages=error"},
	}))
	r.Must(pglock.CreateSchema(t.Context(), r.pool(localCommit), nil))
	return r
}

// interruptCommits calls a signal function on every session that waits for a standby.
func (r *fixture) interruptCommits(function string) (stop func()) {
	pool := r.pool("")
	ctx, cancel := context.WithCancel(r.Context())
	var wg sync.WaitGroup
	wg.Go(func() {
		for ctx.Err() == nil {
			_, err := pool.Exec(context.WithoutCancel(ctx), "select "+function+"(pid) from pg_stat_activity where wait_event = 'SyncRep'")
			if err != nil {
				r.Error(err)
				return
			}
			time.Sleep(5 * time.Millisecond)
		}
	})
	stop = func() {
		cancel()
		wg.Wait()
	}
	r.Cleanup(stop)
	return stop
}

// openURL opens a backend as the command does.
func (r *fixture) openURL(url string) driver.Backend {
	r.Helper()
	store, err := dlmurl.Parse(url, func(string) (string, bool) { return "", false })
	r.Must(err)
	b, err := store.Open(r.Ctx())
	r.Must(err)
	r.Cleanup(func() { b.Close() })
	return b
}

// tableBackend has all calls of table mode.
type tableBackend interface {
	driver.Backend
	driver.Inspector
	driver.Forcer
	driver.Downgrader
	driver.MultiAcquirer
	driver.Resizer
}

func (r *fixture) openTables(url string) tableBackend {
	r.Helper()
	b, _ := driver.As[tableBackend](r.openURL(url))
	return b
}

func TestInterruptedCommitIsUnknown(t *testing.T) {
	t.Parallel()
	for function, cause := range map[string]string{"pg_cancel_backend": "synchronous standby", "pg_terminate_backend": ""} {
		t.Run(function, func(t *testing.T) {
			t.Parallel()
			r := withoutStandby(t)
			url := r.s.URL("postgres")
			clients := map[string]tableBackend{
				"URL":          r.openTables(url),
				"database/sql": r.sqlBackend(r.openDB(url, 4), nil),
			}
			if cause != "" { // new sessions are slow
				clients["pool"] = r.tables(r.pool(""), nil)
				clients["serializable"] = r.tables(r.pool("&default_transaction_isolation=serializable"), nil)
				clients["PgBouncer"] = r.openTables(servers.StartPgBouncer(t, r.s, "transaction", 4).URL("postgres"))
			}
			local := r.tables(r.pool(localCommit), longTickets)
			r.interruptCommits(function)
			for client, b := range clients {
				for call, write := range r.writes(b, local) {
					key := client + " " + call
					for _, attempt := range []string{"first", "repeated"} {
						r.wantUnknown(key+", "+attempt, write(key), cause)
					}
				}
				if cause != "" {
					r.interruptBatches(client, b, local)
				}
			}
		})
	}
}

// writes returns every kind of write through b. local prepares the key.
func (r *fixture) writes(b, local tableBackend) map[string]func(key string) error {
	acquire := func(req driver.Request) error {
		_, err := b.Acquire(r.Ctx(), req)
		return err
	}
	permit := func(key, owner string, limit int) driver.Request {
		return driver.Request{Key: key, Owner: owner, TTL: time.Minute, Limit: limit}
	}
	waiter := func(key string) driver.Request {
		return driver.Request{Key: key, Owner: "waiter", TTL: time.Minute, Limit: 1, Enqueue: true}
	}
	reader := func(key string) driver.Request {
		return driver.Request{Key: key, Owner: "a", TTL: time.Minute, Limit: 1, Mode: driver.Shared}
	}
	// The unreplicated lease is long enough already, so the renewal changes no value.
	renewBriefly := func(req driver.Request) error {
		batch := []driver.Renewal{{Lease: r.Granted(local, req)}}
		batch[0].Lease.TTL = time.Second
		b.Extend(r.Ctx(), batch)
		return batch[0].Err
	}
	leases := map[string]driver.Lease{}
	awaited := func(key string) driver.Lease {
		if _, ok := leases[key]; !ok {
			leases[key] = r.Granted(local, alone(key, "a"))
			r.Refused(local, waiter(key))
		}
		return leases[key]
	}
	return map[string]func(string) error{
		"acquire": func(key string) error { return acquire(alone(key, "a")) },
		"permit":  func(key string) error { return acquire(permit(key, "a", 2)) },
		"shorter repetition": func(key string) error {
			r.Granted(local, alone(key, "a"))
			return acquire(driver.Request{Key: key, Owner: "a", TTL: time.Second, Limit: 1})
		},
		"shared":                      func(key string) error { return acquire(reader(key)) },
		"shorter renewal of a lock":   func(key string) error { return renewBriefly(alone(key, "a")) },
		"shorter renewal of a reader": func(key string) error { return renewBriefly(reader(key)) },
		"shorter renewal of a permit": func(key string) error { return renewBriefly(permit(key, "a", 2)) },
		"poll after a hand-over": func(key string) error {
			if _, done := leases[key]; !done {
				r.Must(local.Release(r.Ctx(), awaited(key)))
			}
			return acquire(waiter(key))
		},
		"acquire all": func(key string) error {
			_, err := b.AcquireAll(r.Ctx(), []driver.Request{alone(key, "a"), alone(key+" 2", "b")})
			return err
		},
		"resize": func(key string) error {
			r.Granted(local, permit(key, "a", 2))
			_, err := b.Resize(r.Ctx(), permit(key, "b", 3), 2)
			return err
		},
		"extend": func(key string) error {
			batch := []driver.Renewal{{Lease: awaited(key)}}
			b.Extend(r.Ctx(), batch)
			return batch[0].Err
		},
		"release":   func(key string) error { return b.Release(r.Ctx(), awaited(key)) },
		"downgrade": func(key string) error { return b.Downgrade(r.Ctx(), awaited(key)) },
		"force": func(key string) error {
			awaited(key)
			_, err := b.ForceRelease(r.Ctx(), key, 0)
			return err
		},
	}
}

// interruptBatches makes concurrent acquires, and then releases, until some share a transaction.
func (r *fixture) interruptBatches(client string, b, local tableBackend) {
	r.Helper()
	round := 0
	for _, call := range []string{"acquire", "release"} {
		r.Until("calls are batched", func() bool {
			round++
			prefix := fmt.Sprintf("%s batch %d:", client, round)
			leases := make([]driver.Lease, 12)
			for i := range leases {
				if leases[i].Key = fmt.Sprint(prefix, i); call == "release" {
					leases[i] = r.Granted(local, alone(leases[i].Key, "a"))
				}
			}
			var wg sync.WaitGroup
			for _, lease := range leases {
				wg.Go(func() {
					var err error
					if call == "release" {
						err = b.Release(r.Context(), lease)
					} else {
						_, err = b.Acquire(r.Context(), alone(lease.Key, "a"))
					}
					r.wantUnknown(lease.Key+" "+call, err, "synchronous standby")
				})
			}
			wg.Wait()
			return r.s.MustDo("postgres", "select count(distinct xmin::text) < count(*) from dlm.keys where key like '"+prefix+"%'::bytea")[0][0] == "t"
		})
	}
}

func (r *fixture) wantUnknown(what string, err error, cause string) {
	r.Helper()
	known := err == nil || !strings.Contains(err.Error(), cause)
	for _, outcome := range []error{driver.ErrNotApplied, driver.ErrInvalid, driver.ErrHeld, driver.ErrLost, context.DeadlineExceeded} {
		known = known || errors.Is(err, outcome)
	}
	if known {
		r.Errorf("%s: got %v, want an unknown outcome", what, err)
	}
}

// The server notifies a waiter of a hand-over even if it has not replicated it.
func TestUnreplicatedHandOverOnlyWakes(t *testing.T) {
	t.Parallel()
	r := withoutStandby(t)
	local := r.tables(r.pool(localCommit), longTickets)
	events := r.subscribe(local)
	lease := r.Granted(local, alone("k", "a"))
	r.Refused(local, driver.Request{Key: "k", Owner: "b", TTL: time.Minute, Limit: 1, Enqueue: true, Manager: "m"})
	r.interruptCommits("pg_cancel_backend")
	r.wantUnknown("release", r.backend().Release(r.Ctx(), lease), "synchronous standby")
	if e := r.nextEvent(events); e.Kind != driver.EventWake || e.Lease.Owner != "b" {
		t.Errorf("got %+v, want a wake-up for b", e)
	}
}

// No lock is held that the promoted standby does not know.
func TestFailoverAfterCancelledCommits(t *testing.T) {
	t.Parallel()
	r := fixtureOn(t, serverFor(t, &servers.PostgresConfig{Settings: []string{"synchronous_standby_names=*"}}))
	standby := servers.StartPostgres(t, &servers.PostgresConfig{ReplicaOf: r.s})
	r.Must(pglock.CreateSchema(t.Context(), r.pool(""), nil))
	url := fmt.Sprintf("postgres://postgres@%s,%s/postgres?sslmode=disable&target_session_attrs=read-write", r.s.Addr(), standby.Addr())
	j := &journal{}
	holder := r.Manage(r.openURL(url), &dlm.LockConfig{MaxRetries: 2})
	waiting := r.Manage(r.openURL(url), &dlm.LockConfig{MaxRetries: -1, Observer: j})
	held := r.Acquire(holder, "awaited", time.Minute)
	waiter := r.AcquireAsync(waiting, "awaited", time.Minute)
	r.Until("the waiter has a ticket", func() bool { return j.count(dlm.EventWaiting, "") == 1 })

	standby.Detach()
	stop := r.interruptCommits("pg_cancel_backend")
	if _, err := holder.TryLock(r.Ctx(), "free", time.Minute); !errors.Is(err, dlm.ErrIndeterminate) {
		t.Errorf("TryLock: got %v, want ErrIndeterminate", err)
	}
	if err := held.Release(r.Ctx()); !errors.Is(err, dlm.ErrIndeterminate) {
		t.Errorf("Release: got %v, want ErrIndeterminate", err)
	}
	failures := j.count(dlm.EventStoreError, "acquire")
	r.Until("the waiter has asked again", func() bool { return len(waiter) > 0 || j.count(dlm.EventStoreError, "acquire") > failures+1 })
	if len(waiter) > 0 {
		t.Fatal("the waiter took a hand-over that the standby does not have")
	}

	stop()
	r.s.Kill()
	standby.Promote()
	r.Release(r.Await(waiter, "the waiter"))
	r.Release(r.Acquire(waiting, "free", time.Minute))
}
