package cas_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/internal/longtest"
)

func manage(t *testing.T, b driver.Backend) *dlm.Manager {
	t.Helper()
	m, err := dlm.NewManager(b, nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = m.Close(context.Background()) })
	return m
}

func enqueue(ctx context.Context, b driver.Backend, owner string) (driver.Lease, error) {
	req := request("k", owner, time.Minute)
	req.Enqueue = true
	return b.Acquire(ctx, req)
}

// A rival that writes without a break wins every race against a slower holder.
func TestDistantHolderOutlastsBusyWaiter(t *testing.T) {
	t.Parallel()
	for _, ttl := range []time.Duration{2 * time.Second, 15 * time.Second} {
		t.Run(ttl.String(), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newServer()
				holder := manage(t, open(t, &conn{server: s, delay: 50 * time.Millisecond}, cas.Options{}))
				lock, err := holder.TryLock(t.Context(), "k", ttl)
				if err != nil {
					t.Fatal(err)
				}
				rival := open(t, &conn{server: s, delay: 20 * time.Millisecond}, cas.Options{})
				for end := time.Now().Add(3 * ttl); time.Now().Before(end); {
					if _, err := enqueue(t.Context(), rival, "rival"); !errors.Is(err, driver.ErrHeld) {
						t.Fatalf("the rival's Acquire: %v", err)
					}
					release(t, rival, driver.Lease{Key: "k", Owner: "rival"})
				}
				if err := lock.Err(); err != nil {
					t.Error(err)
				}
			})
		})
	}
}

func TestCrowdIsServedInOrderAndWritesLittle(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct {
		waiters, clients int
		watch            bool
		maxWrites        int // in 20s, with the holder's 20
	}{
		{longtest.Pick(40, 100), longtest.Pick(40, 100), false, 200},
		{longtest.Pick(20, 100), longtest.Pick(20, 100), true, 200},
		{40, 1, true, 60}, // 200 if each waiter wrote for itself
	} {
		t.Run(fmt.Sprintf("%+v", tt), func(t *testing.T) {
			t.Parallel()
			synctest.Test(t, func(t *testing.T) {
				s := newServer()
				client := func() *dlm.Manager {
					c := &conn{server: s, delay: 5 * time.Millisecond}
					if tt.watch {
						return manage(t, open(t, watching{c}, cas.Options{}))
					}
					return manage(t, open(t, c, cas.Options{PollInterval: 200 * time.Millisecond}))
				}
				holder := client()
				lock, err := holder.TryLock(t.Context(), "k", 3*time.Second)
				if err != nil {
					t.Fatal(err)
				}
				var waiters sync.WaitGroup
				served := make(chan string, tt.waiters)
				for range tt.clients {
					m := client()
					for range tt.waiters / tt.clients {
						waiters.Go(func() {
							lock, err := m.AcquireLock(t.Context(), "k", 30*time.Second)
							if err == nil {
								served <- lock.Value
								err = lock.Release(t.Context())
							}
							if err != nil {
								t.Error(err)
							}
						})
					}
				}
				time.Sleep(15 * time.Second)
				info, err := s.open(t).Inspect(t.Context(), "k")
				if err != nil || len(info.Waiters) != tt.waiters {
					t.Errorf("%d are in the queue: %v", len(info.Waiters), err)
				}
				_, before := s.count()
				time.Sleep(20 * time.Second)
				_, after := s.count()
				if t.Logf("%d writes", after-before); after-before > tt.maxWrites {
					t.Errorf("%d writes, want at most %d", after-before, tt.maxWrites)
				}
				if err := lock.Release(t.Context()); err != nil {
					t.Error(err)
				}
				waiters.Wait()
				close(served)
				for i, w := range info.Waiters {
					if owner := <-served; owner != w.Owner {
						t.Fatalf("turn %d went to %s, want %s", i, owner, w.Owner)
					}
				}
			})
		})
	}
}

func TestDeadWaitersLapseTogether(t *testing.T) {
	t.Parallel()
	const window = 10 * time.Second
	for dead, want := range map[int]time.Duration{1: window, 16: window, 70: 3 * window} {
		t.Run(fmt.Sprint(dead), func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newServer()
				holder, live := s.open(t), s.open(t)
				lease := acquire(t, holder, "k", "a", time.Minute)
				for i := range dead {
					if _, err := enqueue(t.Context(), s.open(t), fmt.Sprint(i)); !errors.Is(err, driver.ErrHeld) {
						t.Fatal(err)
					}
				}
				release(t, holder, lease)
				start := time.Now()
				for _, err := enqueue(t.Context(), live, "live"); err != nil; _, err = enqueue(t.Context(), live, "live") {
					time.Sleep(window / 4)
				}
				if took := time.Since(start); took > want || took < window {
					t.Errorf("the live waiter was served after %v, want %v", took, want)
				}
			})
		})
	}
}

func TestFullRecordStillWorks(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const limit = 4096
		s := newServer()
		b := open(t, &conn{server: s, onPut: func(w cas.Write, send func() (cas.Record, error)) (cas.Record, error) {
			if len(w.Data) > limit {
				t.Errorf("a record has %d bytes", len(w.Data))
			}
			return send()
		}}, cas.Options{MaxRecordSize: limit})
		lease := acquire(t, b, "k", "a", dlm.MaxTTL)
		var owners []string
		for err := driver.ErrHeld; errors.Is(err, driver.ErrHeld); {
			owners = append(owners, strings.Repeat("\x00", len(owners)+1))
			if _, err = enqueue(t.Context(), b, owners[len(owners)-1]); !errors.Is(err, driver.ErrHeld) &&
				(!errors.Is(err, driver.ErrNotApplied) || !strings.Contains(err.Error(), "4096 bytes has no room")) {
				t.Fatal(err)
			}
		}
		if isFree(t, b) {
			t.Error("the key is free")
		}
		release(t, b, lease)
		for owner := range slices.Values(owners[:len(owners)-1]) {
			release(t, b, acquire(t, b, "k", owner, time.Minute))
		}
	})
}
