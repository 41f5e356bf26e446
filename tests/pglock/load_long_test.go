//go:build long

package pglock_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// Many callers share one connection, on few keys and on many, alone and shared, and
// nobody has what he must not.
func TestAdvisoryCrowd(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	j := &journal{}
	cfg := &dlm.LockConfig{Observer: j}
	a, b := r.advise(r.pool(""), cfg, nil), r.advise(r.pool(""), cfg, nil)
	l := r.load(50, a, b)
	l.goesOn(3)
	l.stop()

	ctx, cancel := context.WithCancel(t.Context())
	var readers, writers, rounds atomic.Int64
	var wg sync.WaitGroup
	for i := range 40 {
		m := a
		if i%2 == 0 {
			m = b
		}
		wg.Go(func() {
			for n := 0; ctx.Err() == nil; n++ {
				shared := (n+i)%3 > 0
				lock, err := m.Acquire(ctx, "mixed", time.Minute, &dlm.AcquireOptions{Shared: shared})
				if err != nil {
					if ctx.Err() == nil {
						t.Error(err)
					}
					return
				}
				mine, others := &writers, &readers
				if shared {
					mine, others = others, mine
				}
				if k, m := mine.Add(1), others.Load(); m != 0 || !shared && k != 1 {
					t.Errorf("%d of one kind beside %d of the other (shared: %v)", k, m, shared)
				}
				mine.Add(-1)
				if err := lock.Release(context.Background()); err != nil {
					t.Error(err)
				}
				rounds.Add(1)
			}
		})
	}
	began := time.Now()
	for n := int64(50); n <= 300; n += 50 { // a busy machine has its time for each of them
		r.Until("they get their turns", func() bool { return rounds.Load() > n })
	}
	t.Logf("%d turns in %v", rounds.Load(), time.Since(began))
	cancel()
	wg.Wait()
	r.unlocked(2)
	r.Must(j.storeErrors())
}

// The tables are brought up to date while locks are taken, and no call fails by that.
func TestSchemaUpgradeUnderLoad(t *testing.T) {
	t.Parallel()
	r := newFixture(t, &servers.PostgresConfig{Settings: []string{"deadlock_timeout=5ms"}}) // far less than a wait may take
	var j journal
	cfg := &dlm.LockConfig{Observer: &j}
	l := r.load(8, r.manager(r.pool(""), cfg, nil), r.manager(r.pool(""), cfg, nil))
	for range 10 {
		l.goesOn(3)
		r.s.MustDo("postgres", "update dlm.meta set version = 3")
		if err := pglock.CreateSchema(t.Context(), r.pool(""), nil); err != nil {
			t.Error(err)
		}
	}
	l.goesOn(3)
	for _, op := range []string{"acquire", "extend", "release"} {
		if n := j.count(dlm.EventStoreError, op); n != 0 {
			t.Errorf("%d failed calls of %s", n, op)
		}
	}
}

// The search goes through long ways, and gives up where too many wait.
func TestDeadlockCrowds(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	// The first ticket lasts until the last one is made.
	b, err := pglock.New(r.pool(""), &pglock.Options{LivenessWindow: 10 * time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	for _, tt := range []struct {
		chain int
		found bool
	}{{10, true}, {900, true}, {1100, false}} {
		name := func(i int) string { return fmt.Sprint("p", tt.chain, "-", i%tt.chain) }
		for i := range tt.chain {
			if _, err := b.Acquire(t.Context(), of(name(i), name(i))); err != nil {
				t.Fatal(err)
			}
		}
		for i := range tt.chain - 1 {
			if _, err := b.Acquire(t.Context(), of(name(i), name(i+1))); !errors.Is(err, driver.ErrHeld) {
				t.Fatal(err)
			}
		}
		start := time.Now()
		_, err := b.Acquire(t.Context(), of(name(tt.chain-1), name(0)))
		took := time.Since(start)
		deadlock, found := errors.AsType[*driver.DeadlockError](err)
		if found != tt.found || found && len(deadlock.Circle) != tt.chain || !found && !errors.Is(err, driver.ErrHeld) {
			t.Errorf("over %d: %v", tt.chain, strings.SplitN(fmt.Sprint(err), ",", 2)[0])
		}
		t.Logf("over %d: %v", tt.chain, took)
	}
}

// Owners of several managers, each with its own pool, cross each other without pause.
func TestDeadlockManagers(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	const owners, rounds, keys = 6, 8, 3
	var wg sync.WaitGroup
	for i := range owners {
		m := r.manager(r.pool(""), nil, &pglock.Options{LivenessWindow: 2 * time.Second})
		wg.Go(func() {
			ctx, cancel := context.WithTimeout(dlm.WithOwner(context.Background(), "owner"), 2*rig.Timeout)
			defer cancel()
			for n := 0; n < rounds; {
				first, err := m.AcquireLock(ctx, fmt.Sprint("k", (i+n)%keys), time.Minute)
				if err != nil {
					t.Error(err)
					return
				}
				second, err := m.AcquireLock(ctx, fmt.Sprint("k", (i+n+1+i%2)%keys), time.Minute)
				switch {
				case err == nil:
					r.release(second)
					n++
				case !errors.Is(err, dlm.ErrDeadlock):
					t.Error(err)
					n = rounds
				}
				r.release(first)
			}
		})
	}
	wg.Wait()
	r.clean()
}
