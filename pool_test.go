package dlm_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/internal/sharing"
	"github.com/go-dlm/dlm/memlock"
)

const itemTTL = 30 * time.Second

var (
	gpus     = []string{"0", "1", "2"}
	gpuQueue = sharing.QueueKey("gpus", gpus)
)

// itemCall is a call of AcquireAny. Read its fields once done is closed.
type itemCall struct {
	done chan struct{}
	item string
	lock *dlm.Lock
	err  error
}

// startAny asks for one of gpus in the background, and returns when the call blocks.
func startAny(ctx context.Context, m dlm.OptionsManager, opts *dlm.AcquireOptions) *itemCall {
	c := &itemCall{done: make(chan struct{})}
	go func() {
		defer close(c.done)
		c.item, c.lock, c.err = dlm.AcquireAny(ctx, m, "gpus", gpus, itemTTL, opts)
	}()
	synctest.Wait()
	return c
}

func (c *itemCall) want(t *testing.T, item string) *dlm.Lock {
	t.Helper()
	if !isDone(c.done) {
		t.Fatalf("the call waits, want item %s", item)
	}
	if c.err != nil || c.item != item || c.lock.Key != "gpus/"+item {
		t.Fatalf("got item %q, %v, %v; want item %s", c.item, c.lock, c.err, item)
	}
	return c.lock
}

// fillPool takes all items, in the order of the list.
func fillPool(t *testing.T, c *client) (locks []*dlm.Lock) {
	t.Helper()
	ctx := dlm.WithOwner(t.Context(), "one owner") // which must not re-enter its first item
	for _, item := range gpus {
		locks = append(locks, startAny(ctx, c, nil).want(t, item))
	}
	return locks
}

// wantInUse checks which keys have holders, and that none has waiters.
func wantInUse(t *testing.T, c *client, want ...string) {
	t.Helper()
	list, err := c.ListLocks(t.Context(), "", "", 0)
	var keys []string
	for _, info := range list {
		keys = append(keys, info.Key+strings.Repeat(" waiter", len(info.Waiters)))
	}
	if err != nil || !slices.Equal(keys, want) {
		t.Errorf("the store has %q, %v; want %q", keys, err, want)
	}
}

func TestPoolArguments(t *testing.T) {
	t.Parallel()
	c := open(t, memlock.NewStore(), nil)
	for _, call := range []struct {
		pool  string
		items []string
		ttl   time.Duration
		opts  *dlm.AcquireOptions
		want  string
	}{
		{"", gpus, itemTTL, nil, "pool name is empty"},
		{"p", nil, itemTTL, nil, "has 0 items"},
		{"p", make([]string, 257), itemTTL, nil, "has 257 items"},
		{"p", []string{"a", ""}, itemTTL, nil, "item 2 of the pool is empty"},
		{"p", []string{"a", "b", "a"}, itemTTL, nil, `item "a" twice`},
		{"p", []string{"a", strings.Repeat("b", 511)}, itemTTL, nil, "key of item 2 has 513 bytes"},
		{"p", []string{"\xff"}, itemTTL, nil, "not valid UTF-8"},
		{"p", gpus, dlm.MaxTTL + 1, nil, "ttl is"},
		{"p", gpus, itemTTL, &dlm.AcquireOptions{Shared: true}, "exclusive"},
		{"p", gpus, itemTTL, &dlm.AcquireOptions{Limit: 2}, "exclusive"},
		{"p", gpus, itemTTL, &dlm.AcquireOptions{MaxWait: -1}, "MaxWait is -1ns"},
		{"p", gpus, itemTTL, &dlm.AcquireOptions{Label: "a b"}, "Label"},
	} {
		_, _, err := dlm.AcquireAny(t.Context(), c, call.pool, call.items, call.ttl, call.opts)
		if !errors.Is(err, dlm.ErrInvalid) || !strings.Contains(err.Error(), call.want) {
			t.Errorf("error is %v, want %q", err, call.want)
		}
	}
	if n := c.AllCalls(); n != 0 {
		t.Errorf("%d requests were sent", n)
	}
}

// With all defaults, callers that have waited through several renewals get the items at
// once and in order, and leave nothing else behind.
func TestPoolServesInOrder(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c := open(t, store, nil)
		held := fillPool(t, c)
		try := startAny(dlm.WithOwner(t.Context(), "one owner"), c, &dlm.AcquireOptions{NoWait: true})
		if !errors.Is(try.err, dlm.ErrHeld) {
			t.Fatalf("the owner of all items got %q, %v", try.item, try.err)
		}
		var calls []*itemCall
		for range 3 {
			calls = append(calls, startAny(t.Context(), open(t, store, nil), nil))
		}
		// Only the first caller waits for the items, so the tickets do not grow with callers times items.
		wantInUse(t, c, "gpus/0 waiter", "gpus/1 waiter", "gpus/2 waiter", gpuQueue+" waiter waiter")
		for i, item := range []int{2, 0, 1} {
			time.Sleep(3 * itemTTL)
			if err := held[item].Release(t.Context()); err != nil {
				t.Fatal(err)
			}
			synctest.Wait()
			if l := calls[i].want(t, gpus[item]); l.Token <= held[item].Token || !strings.Contains(l.Value, "+item/") {
				t.Errorf("got %v after %v", l, held[item])
			}
		}
		wantInUse(t, c, "gpus/0", "gpus/1", "gpus/2")
	})
}

// slowReturns delays each waiting acquisition's result, so that several can succeed.
type slowReturns struct{ dlm.OptionsManager }

func (m slowReturns) Acquire(ctx context.Context, key string, ttl time.Duration, opts *dlm.AcquireOptions) (*dlm.Lock, error) {
	lock, err := m.OptionsManager.Acquire(ctx, key, ttl, opts)
	if key != gpuQueue && !opts.NoWait {
		time.Sleep(time.Second)
	}
	return lock, err
}

func TestPoolReleasesSpareItems(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		held := fillPool(t, c)
		call := startAny(t.Context(), slowReturns{c}, nil)
		if err := errors.Join(held[2].Release(t.Context()), held[1].Release(t.Context())); err != nil {
			t.Fatal(err)
		}
		<-call.done
		call.want(t, "1")
		wantInUse(t, c, "gpus/0", "gpus/1")
	})
}

// A wait ends on time wherever the caller is, and a try neither waits nor needs the queue.
func TestPoolWaitLimits(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		held, began := fillPool(t, c), time.Now()
		// At the front, behind it, and just as the front gives up.
		waits := []time.Duration{time.Minute, time.Second, time.Minute}
		var calls []*itemCall
		for _, wait := range waits {
			calls = append(calls, startAny(t.Context(), c, &dlm.AcquireOptions{MaxWait: wait}))
		}
		for _, i := range []int{1, 0, 2} {
			<-calls[i].done
			if err := calls[i].err; !errors.Is(err, dlm.ErrHeld) || !errors.Is(err, context.DeadlineExceeded) || time.Since(began) != waits[i] {
				t.Errorf("call %d returned %v after %v", i, err, time.Since(began))
			}
		}
		wantInUse(t, c, "gpus/0", "gpus/1", "gpus/2")

		try := &dlm.AcquireOptions{NoWait: true}
		if call := startAny(t.Context(), c, try); !isDone(call.done) || !errors.Is(call.err, dlm.ErrHeld) {
			t.Errorf("a try of a full pool returned %v", call.err)
		}
		c.lock(t, gpuQueue, itemTTL) // as another caller does while it picks an item
		if err := held[1].Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		startAny(t.Context(), c, try).want(t, "1")
	})
}

// A caller that dies at the front delays the next by 10s, or by three quarters of the liveness
// window if that is longer. The window of Redis and PostgreSQL is 20s.
func TestPoolAfterCrashAtTheFront(t *testing.T) {
	t.Parallel()
	for window, want := range map[time.Duration]time.Duration{10 * time.Second: 10 * time.Second, 20 * time.Second: 15 * time.Second} {
		bubble(t, func(t *testing.T) {
			store := memlock.NewStore()
			withWindow := func(driver.Backend) driver.Backend {
				b, err := memlock.New(store, &memlock.Options{LivenessWindow: window})
				if err != nil {
					t.Fatal(err)
				}
				return b
			}
			c, dead := openVia(t, store, nil, withWindow), openVia(t, store, nil, withWindow)
			held, began := fillPool(t, c), time.Now()
			ctx, cancel := context.WithCancel(t.Context())
			front, behind := startAny(ctx, dead, nil), startAny(t.Context(), c, nil)
			heal := dead.Sever()
			releaseItems(t, held[0])
			item, _, err := dlm.AcquireAny(ctx, c, "gpus", []string{"0", "3"}, itemTTL, nil)
			if err != nil || item != "3" || time.Since(began) != 0 {
				t.Errorf("a caller with another list got %q, %v after %v", item, err, time.Since(began))
			}
			<-behind.done
			if took := behind.want(t, "0").AcquiredAt.Sub(began); took < want || took > want+5*time.Millisecond {
				t.Errorf("the next caller got its item after %v, want %v", took, want) // a waiter adds up to 5ms of jitter
			}
			cancel()
			heal()
			<-front.done
		})
	}
}

// While the caller at the front is paused, newcomers take only the items that it does not need.
func TestPoolNewcomerLeavesItemsForWaiters(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		front, err := c.Acquire(t.Context(), gpuQueue, itemTTL, &dlm.AcquireOptions{Label: "paused" + sharing.QueueRole(2)})
		if err != nil {
			t.Fatal(err)
		}
		startAny(t.Context(), c, nil).want(t, "0")
		call := startAny(t.Context(), c, nil)
		wantInUse(t, c, "gpus/0", gpuQueue+" waiter")
		releaseItems(t, front)
		call.want(t, "1")
	})
}

// restricted refuses to read the keys with one prefix, and to lock those with another.
type restricted struct {
	dlm.OptionsManager
	noRead, noLock string
}

func (m restricted) GetLock(ctx context.Context, key string) (*dlm.LockInfo, error) {
	if strings.HasPrefix(key, m.noRead) {
		return nil, dlm.ErrInvalid
	}
	return m.OptionsManager.GetLock(ctx, key)
}

func (m restricted) Acquire(ctx context.Context, key string, ttl time.Duration, opts *dlm.AcquireOptions) (*dlm.Lock, error) {
	if strings.HasPrefix(key, m.noLock) {
		return nil, dlm.ErrInvalid
	}
	return m.OptionsManager.Acquire(ctx, key, ttl, opts)
}

// A caller of one item needs neither reads nor the queue's key.
func TestPoolUnderAPolicy(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		startAny(t.Context(), restricted{c, "gpus", "none"}, nil).want(t, "0")
		startAny(t.Context(), restricted{c, gpuQueue, gpuQueue}, nil).want(t, "1")
	})
}

// The queue's short TTL and the roles do not rule out any valid manager.
func TestPoolWithLongIntervalAndLabel(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), &dlm.LockConfig{RenewInterval: 20 * time.Second, Label: strings.Repeat("é", 64)})
		l := startAny(t.Context(), c, nil).want(t, "0")
		if want := strings.Repeat("é", 61) + "+item/"; !strings.HasPrefix(l.Value, want) {
			t.Errorf("the value is %s, want the prefix %s", l.Value, want)
		}
	})
}

// Six callers suffer faults and pauses; a seventh is healthy. No item has two valid locks,
// its tokens rise, the healthy caller always gets an item, and nothing stays in the store.
func TestPoolUnderFaults(t *testing.T) {
	t.Parallel()
	for seed := range longtest.Pick[uint64](3, 100) {
		bubble(t, func(t *testing.T) {
			var (
				mu              sync.Mutex
				last            = map[string]*dlm.Lock{}
				callers, faults sync.WaitGroup
			)
			store, stop := memlock.NewStore(), make(chan struct{})
			for i := range uint64(7) {
				c, random, healthy := open(t, store, nil), rand.New(rand.NewPCG(seed, i)), i == 6
				if !healthy {
					faults.Go(func() { disturb(c, rand.New(rand.NewPCG(seed, i+100)), itemTTL, stop) })
				}
				use := func() error {
					item, lock, err := dlm.AcquireAny(t.Context(), c, "gpus", gpus, itemTTL, nil)
					if err != nil {
						return err
					}
					mu.Lock()
					// A lock can be lost before a slow call returns it.
					if before := last[item]; lock.Err() == nil {
						if before != nil && (before.Err() == nil || before.Token >= lock.Token) {
							t.Errorf("seed %d: got %v after %v", seed, lock, before)
						}
						last[item] = lock
					}
					mu.Unlock()
					if !healthy && random.IntN(4) == 0 { // a pause or a crash
						defer c.Inject(drivertest.Fault{Kind: drivertest.Hang}).Remove()
					}
					time.Sleep(time.Duration(random.Int64N(int64(2 * itemTTL))))
					return lock.Release(t.Context())
				}
				callers.Go(func() {
					for turn := range 6 {
						if err := use(); healthy && err != nil {
							t.Error(fmt.Errorf("seed %d, turn %d: %w", seed, turn, err))
						}
					}
				})
			}
			callers.Wait()
			close(stop)
			faults.Wait()
			time.Sleep(itemTTL)
			wantInUse(t, open(t, store, nil))
		})
	}
}
