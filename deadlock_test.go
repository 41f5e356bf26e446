package dlm_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

// wantDeadlock checks that an error is a deadlock, and nothing else that a caller
// could take it for, and that it has these keys.
func wantDeadlock(t *testing.T, err error, keys ...string) *dlm.DeadlockError {
	t.Helper()
	deadlock, ok := errors.AsType[*dlm.DeadlockError](err)
	if !ok || !errors.Is(err, dlm.ErrDeadlock) {
		t.Fatalf("%v, want a DeadlockError", err)
	}
	for _, other := range []error{
		dlm.ErrHeld, dlm.ErrLost, dlm.ErrIndeterminate, dlm.ErrNotApplied, dlm.ErrInvalid, dlm.ErrClosed, context.Canceled, context.DeadlineExceeded,
	} {
		if errors.Is(err, other) {
			t.Errorf("%v matches %v", err, other)
		}
	}
	var got []string
	for _, w := range deadlock.Circle {
		got = append(got, w.Key)
	}
	if strings.Join(got, " ") != strings.Join(keys, " ") {
		t.Errorf("the circle is over %q, want %q", got, keys)
	}
	return deadlock
}

// An owner that holds several keys waits for one more, whose owner wants several
// others.
func TestDeadlockMulti(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		a := open(t, store, &dlm.LockConfig{Label: "orders"})
		b := open(t, store, &dlm.LockConfig{Label: "stock"})
		actx, bctx := dlm.WithOwner(t.Context(), "1"), dlm.WithOwner(t.Context(), "1")
		multi, err := dlm.AcquireMulti(actx, a, []string{"k1", "k2"}, time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		x, err := b.AcquireLock(bctx, "x", time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		got := make(chan *dlm.Lock)
		go func() {
			l, err := a.AcquireLock(actx, "x", time.Minute)
			if err != nil {
				t.Error(err)
			}
			got <- l
		}()
		synctest.Wait()

		// It comes upon k2 with k0 in hand. Trying is no waiting.
		if _, err := b.TryLock(bctx, "k2", time.Minute); !errors.Is(err, dlm.ErrHeld) || errors.Is(err, dlm.ErrDeadlock) {
			t.Error(err)
		}
		start := time.Now()
		_, err = dlm.AcquireMulti(bctx, b, []string{"k2", "k0"}, time.Minute)
		deadlock := wantDeadlock(t, err, "k2", "x")
		if d := time.Since(start); d != 0 {
			t.Errorf("after %v", d)
		}
		want := fmt.Sprintf(`acquire "k2" on memory: dlm: deadlock: %s on "k2", which waits for %s on "x", which waits for the first`,
			deadlock.Circle[0].Owner, deadlock.Circle[1].Owner)
		if err.Error() != want {
			t.Errorf("%v, want %s", err, want)
		}
		if !strings.HasPrefix(deadlock.Circle[0].Owner, "stock/") || !strings.HasPrefix(deadlock.Circle[1].Owner, "orders/") {
			t.Errorf("%+v", deadlock)
		}
		b.free(t, "k0")
		failed := b.events.of(dlm.EventAcquireFailed)
		if len(failed) != 2 || failed[1].Key != "k2" || !errors.Is(failed[1].Err, dlm.ErrDeadlock) {
			t.Errorf("events: %+v", failed)
		}
		if n := len(b.events.of(dlm.EventStoreError)) + len(b.events.of(dlm.EventWaiting)); n != 0 {
			t.Errorf("%d events of a wait or a failure", n)
		}
		if err := x.Err(); err != nil {
			t.Errorf("what it holds: %v", err)
		}

		// It gives way.
		if err := x.Release(t.Context()); err != nil {
			t.Error(err)
		}
		l := <-got
		if l.Value != deadlock.Circle[1].Owner {
			t.Errorf("%s has it, want %s", l.Value, deadlock.Circle[1].Owner)
		}
		for _, release := range []func(context.Context) error{l.Release, multi.Release} {
			if err := release(t.Context()); err != nil {
				t.Error(err)
			}
		}
		a.free(t, "k0", "k1", "k2", "x")
	})
}

// A key that is entered again is not waited for, whoever else waits for it.
func TestDeadlockReentry(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		a, b := open(t, store, nil), open(t, store, nil)
		ctx := dlm.WithOwner(t.Context(), "1")
		outer, err := a.AcquireLock(ctx, "k", time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		got := make(chan *dlm.Lock)
		go func() {
			l, err := b.AcquireLock(dlm.WithOwner(t.Context(), "2"), "k", time.Minute)
			if err != nil {
				t.Error(err)
			}
			got <- l
		}()
		synctest.Wait()
		inner, err := a.AcquireLock(ctx, "k", time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		for _, l := range []*dlm.Lock{inner, outer} {
			if err := l.Release(t.Context()); err != nil {
				t.Error(err)
			}
		}
		if err := (<-got).Release(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// A lock that has run out is in nobody's way, though the store keeps it a little
// longer.
func TestDeadlockAfterExpiry(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		a, b := open(t, store, &dlm.LockConfig{AutoRenew: dlm.Off}), open(t, store, nil)
		actx, bctx := dlm.WithOwner(t.Context(), "1"), dlm.WithOwner(t.Context(), "2")
		first, err := a.AcquireLock(actx, "first", time.Hour)
		if err != nil {
			t.Fatal(err)
		}
		second, err := b.AcquireLock(bctx, "second", time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		var wg sync.WaitGroup
		wg.Go(func() {
			l, err := b.AcquireLock(bctx, "first", time.Minute)
			if err != nil {
				t.Error(err)
				return
			}
			if err := errors.Join(l.Release(bctx), second.Release(bctx)); err != nil {
				t.Error(err)
			}
		})
		<-first.Done()
		synctest.Wait()
		l, err := a.AcquireLock(actx, "second", time.Minute)
		if err != nil {
			t.Error(err)
		}
		wg.Wait()
		_ = l.Release(actx)
	})
}

// Readers and writers, and an owner that is the same in two managers.
func TestDeadlockReaders(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		a, b := open(t, store, nil), open(t, store, nil)
		ctx := dlm.WithOwner(t.Context(), "1")
		acquire := func(c *client, key string, shared bool) (*dlm.Lock, error) {
			return c.Acquire(ctx, key, time.Minute, &dlm.AcquireOptions{Shared: shared})
		}
		var held []*dlm.Lock
		for _, c := range []*client{a, b} {
			for _, key := range []string{"k1", "k2"} {
				if c == b && key == "k1" {
					continue
				}
				l, err := acquire(c, key, true)
				if err != nil {
					t.Fatal(err)
				}
				held = append(held, l)
			}
		}
		// b waits for a, which reads; a may read on where it does.
		waiting := make(chan error)
		go func() {
			l, err := acquire(b, "k1", false)
			if err == nil {
				err = l.Release(context.Background())
			}
			waiting <- err
		}()
		synctest.Wait()
		if err := held[1].Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		_, err := acquire(a, "k2", false)
		wantDeadlock(t, err, "k2", "k1")
		for _, i := range []int{0, 2} {
			if err := held[i].Release(t.Context()); err != nil {
				t.Error(err)
			}
		}
		if err := <-waiting; err != nil {
			t.Error(err)
		}
		a.free(t, "k1", "k2")
	})
}

// A circle that the store finds only as the ticket is refreshed ends the wait.
func TestDeadlockFoundLater(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		inner, err := memlock.New(store, nil)
		if err != nil {
			t.Fatal(err)
		}
		asked := 0
		b := drivertest.Intercept(inner, drivertest.Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			lease, err := inner.Acquire(ctx, req)
			if asked++; asked < 3 {
				return lease, err
			}
			return lease, errors.Join(inner.Release(ctx, driver.Lease{Key: req.Key, Owner: req.Owner}),
				&driver.DeadlockError{Circle: []driver.DeadlockWait{{Owner: req.Owner, Key: req.Key}, {Owner: "other", Key: "x"}}})
		}})
		events := &recorder{}
		m, err := dlm.NewManager(b, &dlm.LockConfig{Observer: events})
		if err != nil {
			t.Fatal(err)
		}
		defer m.Close(context.Background())
		c := open(t, store, nil)
		held := c.lock(t, "k", time.Hour)
		_, err = m.AcquireLock(dlm.WithOwner(t.Context(), "1"), "k", time.Minute)
		wantDeadlock(t, err, "k", "x")
		if asked != 3 {
			t.Errorf("%d requests", asked)
		}
		for kind, want := range map[dlm.EventKind]int{dlm.EventWaiting: 1, dlm.EventWaitEnded: 1, dlm.EventAcquireFailed: 1, dlm.EventStoreError: 0} {
			if got := events.of(kind); len(got) != want {
				t.Errorf("events %+v, want %d", got, want)
			}
		}
		if err := held.Release(t.Context()); err != nil {
			t.Error(err)
		}
		c.free(t, "k")
	})
}

// What the store is told of an owner.
func TestParty(t *testing.T) {
	store := memlock.NewStore()
	var parties []string
	manager := func(detects bool) *dlm.Manager {
		b, err := memlock.New(store, nil)
		if err != nil {
			t.Fatal(err)
		}
		p := b.Properties()
		p.Deadlocks = detects
		m, err := dlm.NewManager(drivertest.Intercept(b, drivertest.Hooks{
			Properties: func() driver.Properties { return p },
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				parties = append(parties, req.Party)
				return b.Acquire(ctx, req)
			},
		}), nil)
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() { m.Close(context.Background()) })
		return m
	}
	a, b, ignorant := manager(true), manager(true), manager(false)
	n := 0
	party := func(m *dlm.Manager, owner string) string {
		t.Helper()
		n++
		if _, err := m.TryLock(dlm.WithOwner(t.Context(), owner), fmt.Sprint(n), time.Minute); err != nil {
			t.Fatal(err)
		}
		return parties[len(parties)-1]
	}
	first := party(a, "1")
	if again := party(a, "1"); first == "" || again != first {
		t.Errorf("%q, then %q", first, again)
	}
	seen := map[string]bool{first: true}
	for _, other := range []string{party(b, "1"), party(a, "2"), party(a, strings.Repeat("x", 10_000)), party(a, "\x00,\xff")} {
		if seen[other] || other == "" || len(other) > 64 {
			t.Errorf("%q is not short, or not one of its own", other)
		}
		seen[other] = true
	}
	if p := party(a, ""); p != "" {
		t.Errorf("%q without an owner", p)
	}
	if p := party(ignorant, "1"); p != "" {
		t.Errorf("%q for a store that does not ask", p)
	}
}

// Owners in several managers take keys in random order, singly and in groups. Each
// circle is broken, and all come through.
func TestDeadlockStorm(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		const owners, rounds = 12, 30
		seed := rand.Uint64()
		var refused int
		var mu sync.Mutex
		var wg sync.WaitGroup
		clients := []*client{open(t, store, nil), open(t, store, nil), open(t, store, nil)}
		keys := []string{"k0", "k1", "k2", "k3", "k4"}
		for i := range owners {
			c := clients[i%len(clients)]
			wg.Go(func() {
				rnd := rand.New(rand.NewPCG(seed, uint64(i)))
				ctx := dlm.WithOwner(t.Context(), fmt.Sprint(i))
				pause := func() { time.Sleep(time.Duration(rnd.IntN(20)) * time.Millisecond) }
				for range rounds {
					for {
						n := rnd.IntN(len(keys))
						first, err := c.AcquireLock(ctx, keys[n], time.Minute)
						if err != nil {
							t.Errorf("seed %d: %v", seed, err)
							return
						}
						pause()
						rest, err := dlm.AcquireMulti(ctx, c, []string{keys[rnd.IntN(len(keys))], keys[rnd.IntN(len(keys))]}, time.Minute)
						pause()
						if err == nil {
							if err := rest.Release(ctx); err != nil {
								t.Errorf("seed %d: %v", seed, err)
							}
						}
						if err := first.Release(ctx); err != nil {
							t.Errorf("seed %d: %v", seed, err)
						}
						if err == nil {
							break
						}
						if !errors.Is(err, dlm.ErrDeadlock) {
							t.Errorf("seed %d: %v", seed, err)
							return
						}
						mu.Lock()
						refused++
						mu.Unlock()
					}
				}
			})
		}
		wg.Wait()
		clients[0].free(t, keys...)
		if refused == 0 {
			t.Error("nobody was refused")
		}
		t.Logf("%d refused", refused)
	})
}
