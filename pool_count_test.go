package dlm_test

import (
	"context"
	"errors"
	"math/rand/v2"
	"strings"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/memlock"
)

// itemsCall is a call of AcquireItems. Read its fields once done is closed.
type itemsCall struct {
	done  chan struct{}
	items []string
	lock  *dlm.MultiLock
	err   error
}

// startItems asks for items of the pool "p" in the background. Each letter is an item.
func startItems(ctx context.Context, m dlm.OptionsManager, letters string, count int, opts *dlm.AcquireOptions) *itemsCall {
	c := &itemsCall{done: make(chan struct{})}
	go func() {
		defer close(c.done)
		c.items, c.lock, c.err = dlm.AcquireItems(ctx, m, "p", strings.Split(letters, ""), count, itemTTL, opts)
	}()
	time.Sleep(time.Millisecond) // the next call gets a later rank
	return c
}

func (c *itemsCall) want(t *testing.T, letters string) *dlm.MultiLock {
	t.Helper()
	synctest.Wait()
	if !isDone(c.done) {
		t.Fatalf("the call waits, want the items %s", letters)
	}
	if c.err != nil || strings.Join(c.items, "") != letters || c.lock.Err() != nil {
		t.Fatalf("got %q, %v; want the items %s", c.items, c.err, letters)
	}
	return c.lock
}

func releaseItems(t *testing.T, held interface{ Release(context.Context) error }) {
	t.Helper()
	if err := held.Release(t.Context()); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
}

func TestPoolCountArguments(t *testing.T) {
	t.Parallel()
	c := open(t, memlock.NewStore(), nil)
	for _, count := range []int{-1, 0, 4} {
		_, _, err := dlm.AcquireItems(t.Context(), c, "p", gpus, count, itemTTL, nil)
		if !errors.Is(err, dlm.ErrInvalid) || !strings.Contains(err.Error(), "between 1 and 3") {
			t.Errorf("a count of %d: %v", count, err)
		}
	}
}

// A waiter keeps its first item through several renewals, against callers that need only one.
func TestPoolCountIsNotStarved(t *testing.T) {
	t.Parallel()
	for _, cfg := range []*dlm.LockConfig{nil, {AutoRenew: dlm.Off}} {
		bubble(t, func(t *testing.T) {
			store := memlock.NewStore()
			c := open(t, store, nil)
			b := c.lock(t, "p/b", itemTTL)
			both := startItems(t.Context(), open(t, store, cfg), "ba", 2, nil)
			one := startItems(t.Context(), c, "a", 1, nil)
			time.Sleep(3 * itemTTL)
			releaseItems(t, b)
			releaseItems(t, both.want(t, "ba"))
			one.want(t, "a")
		})
	}
}

// Each of two waiters has an item that the other needs. The later one yields.
func TestPoolCountResolvesADeadlock(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		b := c.lock(t, "p/b", itemTTL)
		c.lock(t, "p/c", itemTTL)
		delay := c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpAcquire, Key: "p/b", Times: 1})
		earlier := startItems(t.Context(), c, "ab", 2, nil)
		later := startItems(t.Context(), c, "cba", 2, nil)
		releaseItems(t, b)
		delay.Remove()
		time.Sleep(500*time.Millisecond - 1)
		if isDone(earlier.done) || isDone(later.done) {
			t.Fatal("the callers did not wait for each other")
		}
		time.Sleep(time.Nanosecond)
		releaseItems(t, earlier.want(t, "ab"))
		later.want(t, "ba")
	})
}

func TestPoolCountTakesAllOrNothing(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		c.lock(t, "p/b", itemTTL)
		wantFailure := func(call *itemsCall, want error) {
			t.Helper()
			<-call.done
			if !errors.Is(call.err, want) {
				t.Errorf("the error is %v, want %v", call.err, want)
			}
			wantInUse(t, c, "p/b")
		}
		wantFailure(startItems(t.Context(), c, "ab", 2, &dlm.AcquireOptions{NoWait: true}), dlm.ErrHeld)
		wantFailure(startItems(t.Context(), c, "ab", 2, &dlm.AcquireOptions{MaxWait: time.Minute}), dlm.ErrHeld)

		ctx, cancel := context.WithCancel(t.Context())
		call := startItems(ctx, c, "ab", 2, nil)
		cancel()
		wantFailure(call, context.Canceled)

		wantFailure(startItems(t.Context(), restricted{c, "p/c", "p/c"}, "ac", 2, nil), dlm.ErrInvalid)
		wantFailure(startItems(t.Context(), restricted{c, "p/", "none"}, "ac", 2, nil), dlm.ErrInvalid)
	})
}

// An item that is lost during the wait does not count. A later loss ends the lock.
func TestPoolCountAfterALoss(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		lose := func(key string) {
			if _, err := c.ForceRelease(t.Context(), key, 0); err != nil {
				t.Fatal(err)
			}
			time.Sleep(itemTTL)
		}
		b := c.lock(t, "p/b", itemTTL)
		call := startItems(t.Context(), c, "ab", 2, nil)
		lose("p/a")
		releaseItems(t, b)
		lock := call.want(t, "ab")
		lose("p/b")
		if !isDone(lock.Done()) || !errors.Is(lock.Release(t.Context()), dlm.ErrLost) {
			t.Errorf("after the loss of an item, the lock's error is %v", lock.Err())
		}
		wantInUse(t, c)
	})
}

// Callers with random lists, counts and distances from the store all finish.
func TestPoolCountWithRandomLists(t *testing.T) {
	t.Parallel()
	for seed := range longtest.Pick[uint64](2, 100) {
		bubble(t, func(t *testing.T) {
			store := memlock.NewStore()
			var callers sync.WaitGroup
			for i := range uint64(8) {
				c := open(t, store, nil)
				random := rand.New(rand.NewPCG(seed, i))
				items := strings.Split("abcde", "")
				for _, item := range items {
					delay := time.Duration(1+random.IntN(200)) * time.Millisecond
					c.Inject(drivertest.Fault{Kind: drivertest.Delay, Key: "p/" + item, Delay: delay})
				}
				callers.Go(func() {
					for range 5 {
						random.Shuffle(len(items), func(i, j int) { items[i], items[j] = items[j], items[i] })
						list := items[:1+random.IntN(len(items))]
						count := 1 + random.IntN(len(list))
						taken, lock, err := dlm.AcquireItems(t.Context(), c, "p", list, count, itemTTL, &dlm.AcquireOptions{MaxWait: time.Minute})
						if err != nil || len(taken) != count {
							t.Errorf("seed %d: %d of %q: got %q, %v", seed, count, list, taken, err)
							return
						}
						time.Sleep(100 * time.Millisecond)
						_ = lock.Release(t.Context()) // wantInUse finds a failure
					}
				})
			}
			callers.Wait()
			time.Sleep(time.Second)
			wantInUse(t, open(t, store, nil))
		})
	}
}
