package dlm_test

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

// write takes the read-write lock "k" for writing.
func (c *client) write(t *testing.T, ctx context.Context, ttl time.Duration) *dlm.Lock {
	t.Helper()
	l, err := c.rw(t).TryWrite(ctx, ttl)
	if err != nil {
		t.Fatal(err)
	}
	return l
}

// withoutDowngrade is a wrapper that knows of no downgrade.
type withoutDowngrade struct{ dlm.OptionsManager }

func TestDowngradeArguments(t *testing.T) {
	store := memlock.NewStore()
	c, other := open(t, store, nil), open(t, store, nil)
	rw := c.rw(t)
	ctx := t.Context()
	write := c.write(t, ctx, time.Minute)
	defer write.Release(context.Background())
	elsewhere := c.lock(t, "elsewhere", time.Minute)
	defer elsewhere.Release(context.Background())
	permit, err := c.Acquire(ctx, "permits", time.Minute, &dlm.AcquireOptions{Limit: 2})
	if err != nil {
		t.Fatal(err)
	}
	defer permit.Release(context.Background())
	permits, err := dlm.NewReadWriteLock(c, "permits")
	if err != nil {
		t.Fatal(err)
	}
	calls := c.AllCalls()
	for name, tt := range map[string]struct {
		rw    *dlm.ReadWriteLock
		ctx   context.Context
		lock  *dlm.Lock
		words []string
	}{
		"no lock":         {rw, ctx, nil, []string{"lock is nil"}},
		"an empty lock":   {rw, ctx, &dlm.Lock{Key: "k"}, []string{"was not acquired"}},
		"another key":     {rw, ctx, elsewhere, []string{`"elsewhere"`, `must be on "k"`}},
		"another manager": {other.rw(t), ctx, write, []string{"another manager"}},
		"a permit":        {permits, ctx, permit, []string{"one of 2 permits"}},
		"no context":      {rw, nil, write, []string{"context is nil"}},
	} {
		l, err := tt.rw.Downgrade(tt.ctx, tt.lock)
		if l != nil {
			t.Errorf("%s: %v", name, l)
		}
		wantInvalid(t, err, tt.words...)
	}
	ended, cancel := context.WithCancel(ctx)
	cancel()
	if _, err := rw.Downgrade(ended, write); !errors.Is(err, context.Canceled) || errors.Is(err, dlm.ErrReleased) {
		t.Errorf("with a context that has ended: %v", err)
	}
	wrapped, err := dlm.NewReadWriteLock(withoutDowngrade{c.Manager}, "k")
	if err != nil {
		t.Fatal(err)
	}
	if _, err := wrapped.Downgrade(ctx, write); !errors.Is(err, errors.ErrUnsupported) {
		t.Errorf("through a wrapper that has no downgrade: %v", err)
	}
	if n := c.AllCalls() + other.AllCalls() - calls; n != 0 {
		t.Errorf("%d calls to the store", n)
	}
	if err := write.Err(); err != nil {
		t.Errorf("the write lock after all that: %v", err)
	}

	read, err := rw.Downgrade(ctx, write)
	if err != nil {
		t.Fatal(err)
	}
	_, err = rw.Downgrade(ctx, read)
	wantInvalid(t, err, "shared already")
	if _, err = rw.Downgrade(ctx, write); !errors.Is(err, dlm.ErrReleased) {
		t.Errorf("a second time: %v", err)
	}
	if err := read.Release(ctx); err != nil {
		t.Error(err)
	}
	if _, err = rw.Downgrade(ctx, read); !errors.Is(err, dlm.ErrReleased) {
		t.Errorf("after the release: %v", err)
	}
}

// A store without the step, or one whose Properties do not tell of it, is not asked.
func TestDowngradeUnsupported(t *testing.T) {
	for name, change := range map[string]func(driver.Backend) driver.Backend{
		"not there": func(b driver.Backend) driver.Backend { return drivertest.Hide(b, drivertest.Hidden{Downgrader: true}) },
		"not told of": func(b driver.Backend) driver.Backend {
			p := b.Properties()
			p.Downgrade = false
			return drivertest.Intercept(b, drivertest.Hooks{Properties: func() driver.Properties { return p }})
		},
	} {
		b, err := memlock.New(memlock.NewStore(), nil)
		if err != nil {
			t.Fatal(err)
		}
		faults := drivertest.NewFaults(change(b))
		m, err := dlm.NewManager(faults.Backend(), nil)
		if err != nil {
			t.Fatal(err)
		}
		rw, err := dlm.NewReadWriteLock(m, "k")
		if err != nil {
			t.Fatal(name, err)
		}
		l, err := rw.TryWrite(t.Context(), time.Minute)
		if err != nil {
			t.Fatal(err)
		}
		if read, err := rw.Downgrade(t.Context(), l); !errors.Is(err, errors.ErrUnsupported) {
			t.Errorf("%s: %v, %v", name, read, err)
		}
		if n := faults.Calls(drivertest.OpDowngrade); n != 0 || l.Err() != nil || m.Properties().Downgrade {
			t.Errorf("%s: %d calls, %v", name, n, l.Err())
		}
		if err := m.Close(t.Context()); err != nil {
			t.Error(err)
		}
	}
}

func TestDowngrade(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c, other := open(t, store, nil), open(t, store, nil)
		const ttl = 10 * time.Second
		write := c.write(t, t.Context(), ttl)
		ctx := write.Context(t.Context())
		deadline := write.Deadline()
		time.Sleep(time.Second)
		read, err := c.rw(t).Downgrade(ctx, write) // whose own context ends meanwhile
		if err != nil {
			t.Fatal(err)
		}
		if read.Key != "k" || read.Value != write.Value || read.Token != write.Token || read.Mode != dlm.Shared || read.TTL != ttl {
			t.Errorf("downgraded from %v to %v", write, read)
		}
		if d := read.Deadline(); !d.Equal(deadline) {
			t.Errorf("the deadline is %v, and was %v", d, deadline)
		}
		if !isDone(write.Done()) || !errors.Is(write.Err(), dlm.ErrReleased) || !errors.Is(context.Cause(ctx), context.Canceled) {
			t.Errorf("the write lock: %v, %v", write.Err(), context.Cause(ctx))
		}
		// What the write lock still has to say.
		calls := c.AllCalls()
		for range 2 {
			if err := write.Release(t.Context()); err != nil {
				t.Errorf("its release: %v", err)
			}
		}
		if err := write.Extend(t.Context(), ttl); !errors.Is(err, dlm.ErrReleased) {
			t.Errorf("its renewal: %v", err)
		}
		if n := c.AllCalls() - calls; n != 0 {
			t.Errorf("%d calls for a lock that was downgraded", n)
		}
		// The read lock is renewed, and lets readers in, and no writer.
		time.Sleep(3 * ttl)
		if err := read.Err(); err != nil {
			t.Error(err)
		}
		beside, err := other.rw(t).TryRead(t.Context(), ttl)
		if err != nil {
			t.Fatal(err)
		}
		if _, err := other.rw(t).TryWrite(t.Context(), ttl); !errors.Is(err, dlm.ErrHeld) {
			t.Errorf("a writer beside readers: %v", err)
		}
		for _, l := range []*dlm.Lock{beside, read} {
			if err := l.Release(t.Context()); err != nil {
				t.Error(err)
			}
		}
		other.write(t, t.Context(), ttl).Release(t.Context())
		modes := make(map[driver.Mode]int)
		for _, e := range c.events.of(dlm.EventAcquired) {
			modes[e.Mode]++
		}
		for _, e := range c.events.of(dlm.EventReleased) {
			modes[e.Mode] -= 10
		}
		if modes[dlm.Exclusive] != -9 || modes[dlm.Shared] != -9 {
			t.Errorf("events by mode: %v", modes)
		}
	})
}

// A longest hold counts from the write lock.
func TestDowngradeMaxHold(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), &dlm.LockConfig{MaxHold: time.Minute})
		write := c.write(t, t.Context(), 10*time.Second)
		time.Sleep(40 * time.Second)
		read, err := c.rw(t).Downgrade(t.Context(), write)
		if err != nil {
			t.Fatal(err)
		}
		<-read.Done()
		wantAt(t, "the loss", write.AcquiredAt, time.Now(), time.Minute)
		wantLoss(t, read.Err(), dlm.ReasonMaxHold)
	})
}

func TestDowngradeOfAnOwner(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		rw := c.rw(t)
		owner := dlm.WithOwner(t.Context(), "o")
		const ttl = time.Minute
		outer, inner := c.write(t, owner, ttl), c.write(t, owner, ttl)
		_, err := rw.Downgrade(t.Context(), inner)
		wantInvalid(t, err, "2 times", "all nested locks but one")
		if outer.Err() != nil || inner.Err() != nil {
			t.Errorf("after the refusal: %v, %v", outer.Err(), inner.Err())
		}
		if err := outer.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		read, err := rw.Downgrade(t.Context(), inner)
		if err != nil {
			t.Fatal(err)
		}
		// The owner may go on reading, and not write.
		again, err := rw.TryRead(owner, ttl)
		if err != nil || again.Token != read.Token || again.Mode != dlm.Shared {
			t.Fatal(again, err)
		}
		_, err = rw.TryWrite(owner, ttl)
		if up, ok := errors.AsType[*dlm.UpgradeError](err); !ok || up.Token != read.Token {
			t.Errorf("to write again: %v", err)
		}
		if err := read.Release(t.Context()); err != nil {
			t.Error(err)
		}
		if n := len(c.holders(t, "k")); n != 1 {
			t.Errorf("%d holders while the owner reads", n)
		}
		if err := again.Release(t.Context()); err != nil {
			t.Error(err)
		}
		c.free(t, "k")
	})
}

// The store is not asked before a renewal under way has ended, nor renews the keeper
// during the question.
func TestDowngradeJoinsRenewal(t *testing.T) {
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		const ttl = 30 * time.Second
		write := c.write(t, t.Context(), ttl)
		hung := c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpExtend, Times: 1})
		<-hung.Hit()
		var read *dlm.Lock
		var wg sync.WaitGroup
		wg.Go(func() {
			var err error
			if read, err = c.rw(t).Downgrade(t.Context(), write); err != nil {
				t.Error(err)
			}
		})
		synctest.Wait()
		if n := c.Calls(drivertest.OpDowngrade); n != 0 || write.Err() != nil {
			t.Errorf("%d questions beside a renewal, the write lock: %v", n, write.Err())
		}
		hung.Remove()
		wg.Wait()

		// The other way round.
		write = read
		if err := write.Release(t.Context()); err != nil {
			t.Fatal(err)
		}
		write = c.write(t, t.Context(), ttl)
		hung = c.Inject(drivertest.Fault{Kind: drivertest.HangAfter, Op: drivertest.OpDowngrade, Times: 1})
		extends := c.Calls(drivertest.OpExtend)
		wg.Go(func() {
			var err error
			if read, err = c.rw(t).Downgrade(t.Context(), write); err != nil {
				t.Error(err)
			}
		})
		time.Sleep(ttl/4 - ttl/20) // a quarter of the time is what one question gets
		if n := c.Calls(drivertest.OpExtend) - extends; n != 0 {
			t.Errorf("%d renewals beside the question", n)
		}
		hung.Remove()
		wg.Wait()
		time.Sleep(2 * ttl)
		if err := read.Err(); err != nil {
			t.Errorf("after the downgrade: %v", err)
		}
		if err := read.Release(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// A lock whose downgrade failed is given up.
func TestDowngradeFails(t *testing.T) {
	for _, tt := range []struct {
		name string
		kind drivertest.FaultKind
		ctx  time.Duration // zero means as long as it takes
		want error
		left bool // giving back fails as well
	}{
		{"never sent, until the context ends", drivertest.Refuse, time.Second, context.DeadlineExceeded, false},
		{"never answered, until the context ends", drivertest.Swallow, time.Second, context.DeadlineExceeded, false},
		{"hung, until the context ends", drivertest.HangAfter, time.Second, context.DeadlineExceeded, false},
		{"too often", drivertest.Fail, 0, drivertest.ErrFault, false},
		{"and nothing can be given back", drivertest.Swallow, time.Second, dlm.ErrIndeterminate, true},
	} {
		t.Run(tt.name, func(t *testing.T) {
			bubble(t, func(t *testing.T) {
				store := memlock.NewStore()
				c, other := open(t, store, nil), open(t, store, nil)
				write := c.write(t, t.Context(), 10*time.Second)
				fault := c.Inject(drivertest.Fault{Kind: tt.kind, Op: drivertest.OpDowngrade})
				var stuck *drivertest.Injected
				if tt.left {
					stuck = c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpRelease})
				}
				ctx := t.Context()
				if tt.ctx > 0 {
					var cancel context.CancelFunc
					ctx, cancel = context.WithTimeout(ctx, tt.ctx)
					defer cancel()
				}
				began := time.Now()
				read, err := c.rw(t).Downgrade(ctx, write)
				if read != nil || !errors.Is(err, dlm.ErrReleased) || !errors.Is(err, tt.want) || errors.Is(err, dlm.ErrLost) {
					t.Errorf("%v, %v", read, err)
				}
				if errors.Is(err, dlm.ErrIndeterminate) != tt.left {
					t.Errorf("whether something may be left: %v", err)
				}
				if took := time.Since(began); tt.ctx > 0 && took > tt.ctx+time.Second {
					t.Errorf("it took %v", took)
				}
				if n := c.Calls(drivertest.OpDowngrade); n < 2 && tt.kind != drivertest.HangAfter || tt.ctx == 0 && n != 11 {
					t.Errorf("asked %d times", n)
				}
				fault.Remove()
				if tt.left {
					stuck.Remove()
					time.Sleep(9 * time.Second)
				}
				other.write(t, t.Context(), time.Minute).Release(t.Context())
				if !errors.Is(write.Err(), dlm.ErrReleased) {
					t.Errorf("the write lock: %v", write.Err())
				}
			})
		})
	}
}

// While the store answers renewals only, the lock is kept; when it answers nothing, it
// is lost at its deadline.
func TestDowngradeIsLostInTime(t *testing.T) {
	bubble(t, func(t *testing.T) {
		const ttl = 10 * time.Second
		c := open(t, memlock.NewStore(), &dlm.LockConfig{MaxRetries: -1})
		write := c.write(t, t.Context(), ttl)
		c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpDowngrade})
		var wg sync.WaitGroup
		var ended atomic.Int64
		began := time.Now()
		wg.Go(func() {
			read, err := c.rw(t).Downgrade(t.Context(), write)
			ended.Store(int64(time.Since(began)))
			wantLoss(t, err, dlm.ReasonExpired)
			if read != nil {
				t.Error(read)
			}
		})
		time.Sleep(5 * ttl)
		if n := len(c.holders(t, "k")); n != 1 || ended.Load() != 0 {
			t.Errorf("%d holders while renewals get through, ended after %v", n, time.Duration(ended.Load()))
		}
		c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpExtend})
		wg.Wait()
		if d := time.Duration(ended.Load()); d > 6*ttl {
			t.Errorf("it ended after %v", d)
		}
		if n := len(c.events.of(dlm.EventLost)); n != 1 {
			t.Errorf("told of %d losses", n)
		}
	})
}

func TestDowngradeOfALostLock(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c, other := open(t, store, nil), open(t, store, nil)
		write := c.write(t, t.Context(), time.Minute)
		c.DropEvents(func(driver.Event) bool { return true })
		if _, err := other.ForceRelease(t.Context(), "k", 0); err != nil {
			t.Fatal(err)
		}
		taken := other.write(t, t.Context(), time.Minute)
		_, err := c.rw(t).Downgrade(t.Context(), write)
		wantLoss(t, err, dlm.ReasonTaken)
		if lost := c.events.of(dlm.EventLost); len(lost) != 1 || lost[0].Mode != dlm.Exclusive || lost[0].Reason != dlm.ReasonTaken {
			t.Errorf("told of %+v", lost)
		}
		if err := taken.Release(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

func TestDowngradeWhileClosing(t *testing.T) {
	for _, kind := range []drivertest.FaultKind{drivertest.Hang, drivertest.HangAfter} {
		bubble(t, func(t *testing.T) {
			store := memlock.NewStore()
			c, other := open(t, store, nil), open(t, store, nil)
			write := c.write(t, t.Context(), time.Minute)
			fault := c.Inject(drivertest.Fault{Kind: kind, Op: drivertest.OpDowngrade})
			var wg sync.WaitGroup
			wg.Go(func() {
				_, err := c.rw(t).Downgrade(t.Context(), write)
				wantLoss(t, err, dlm.ReasonClosed)
			})
			<-fault.Hit()
			synctest.Wait()
			if err := c.Close(t.Context()); err != nil {
				t.Errorf("Close: %v", err)
			}
			wg.Wait()
			other.free(t, "k")
		})
	}
}

// Of many who end a lock at the same time one succeeds, and nothing is left.
func TestDowngradeRaces(t *testing.T) { bubble(t, testDowngradeRaces) }

func testDowngradeRaces(t *testing.T) {
	c := open(t, memlock.NewStore(), nil)
	rw := c.rw(t)
	for range 200 {
		write := c.write(t, t.Context(), time.Minute)
		var wg sync.WaitGroup
		var ended atomic.Int32
		for range 3 {
			wg.Go(func() {
				read, err := rw.Downgrade(t.Context(), write)
				switch {
				case err == nil:
					ended.Add(1)
					if err := read.Release(t.Context()); err != nil {
						t.Error(err)
					}
				case !errors.Is(err, dlm.ErrReleased):
					t.Error(err)
				}
			})
		}
		wg.Go(func() {
			if err := write.Extend(t.Context(), time.Minute); err != nil && !errors.Is(err, dlm.ErrReleased) {
				t.Error(err)
			}
		})
		wg.Go(func() {
			if err := write.Release(t.Context()); err != nil {
				t.Error(err)
			}
		})
		wg.Wait()
		if n := ended.Load(); n > 1 {
			t.Errorf("%d downgrades of one lock", n)
		}
		c.free(t, "k")
	}
}

// The lock was taken from its holder while the downgrade went unanswered, and another
// has written since: that is a loss.
func TestDowngradeFoundGoneAtLast(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c, other := open(t, store, nil), open(t, store, nil)
		write := c.write(t, t.Context(), time.Minute)
		c.DropEvents(func(driver.Event) bool { return true })
		fault := c.Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpDowngrade})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		var wg sync.WaitGroup
		wg.Go(func() {
			_, err := c.rw(t).Downgrade(ctx, write)
			if !errors.Is(err, dlm.ErrLost) {
				t.Errorf("the grant was gone: %v", err)
			}
		})
		<-fault.Hit()
		if _, err := other.ForceRelease(t.Context(), "k", 0); err != nil {
			t.Fatal(err)
		}
		taken := other.write(t, t.Context(), time.Minute)
		wg.Wait()
		if n := len(c.events.of(dlm.EventLost)); n != 1 {
			t.Errorf("told of %d losses", n)
		}
		if err := taken.Release(t.Context()); err != nil {
			t.Error(err)
		}
	})
}

// A context that ended with another lock, which was lost, does not make the error say
// that this one was.
func TestContextOfAnotherLostLock(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c, other := open(t, store, nil), open(t, store, nil)
		outer := c.lock(t, "outer", time.Minute)
		ctx := outer.Context(t.Context())
		write := c.write(t, ctx, time.Minute)
		if _, err := other.ForceRelease(t.Context(), "outer", 0); err != nil {
			t.Fatal(err)
		}
		<-outer.Done()
		_, err := c.rw(t).Downgrade(ctx, write)
		for name, err := range map[string]error{"downgrade": err, "extend": write.Extend(ctx, time.Minute)} {
			if !errors.Is(err, context.Canceled) || errors.Is(err, dlm.ErrLost) {
				t.Errorf("%s: %v", name, err)
			}
		}
		if err := write.Release(t.Context()); err != nil {
			t.Error(err)
		}
		if err := outer.Release(t.Context()); !errors.Is(err, dlm.ErrLost) {
			t.Error(err)
		}
	})
}

// Nor does one that ended because another lock had been released, as that of an
// errgroup does.
func TestContextOfAnotherReleasedLock(t *testing.T) {
	c := open(t, memlock.NewStore(), nil)
	write := c.write(t, t.Context(), time.Minute)
	ctx, cancel := context.WithCancelCause(t.Context())
	cancel(fmt.Errorf("a sibling: %w", dlm.ErrReleased))
	_, err := c.rw(t).Downgrade(ctx, write)
	for name, err := range map[string]error{"downgrade": err, "extend": write.Extend(ctx, time.Minute)} {
		if !errors.Is(err, context.Canceled) || errors.Is(err, dlm.ErrReleased) {
			t.Errorf("%s: %v", name, err)
		}
	}
	if err := write.Release(t.Context()); err != nil {
		t.Error(err)
	}
}

// A writer who was not alone is told so, also if he has asked for a downgrade since.
func TestDowngradeKeepsTheLoss(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c, other := open(t, store, nil), open(t, store, nil)
		c.DropEvents(func(driver.Event) bool { return true })
		err := dlm.WithDistributedLock(t.Context(), c.Manager, "k", time.Minute, func(ctx context.Context) error {
			if _, err := other.ForceRelease(ctx, "k", 0); err != nil {
				return err
			}
			if _, err := c.rw(t).Downgrade(ctx, dlm.LockFromContext(ctx)); !errors.Is(err, dlm.ErrLost) {
				t.Errorf("downgrade: %v", err)
			}
			return nil
		})
		wantLoss(t, err, dlm.ReasonGone)
	})
}

// cancelOnDerive is a context that ends when a child with a timeout is derived from it.
type cancelOnDerive struct {
	context.Context
	cancel context.CancelFunc
}

func (c cancelOnDerive) Deadline() (time.Time, bool) {
	c.cancel()
	return c.Context.Deadline()
}

// The context of another lock can end just as a call derives its own from it. That must
// not deadlock the manager.
func TestContextOfAnotherLockEndsDuringCall(t *testing.T) {
	c := open(t, memlock.NewStore(), nil)
	outer, write := c.lock(t, "outer", time.Minute), c.lock(t, "k", time.Minute)
	ending := func() context.Context {
		ctx, cancel := context.WithCancel(t.Context())
		return cancelOnDerive{outer.Context(ctx), cancel}
	}
	wantErr(t, write.Extend(ending(), time.Minute), context.Canceled)
	_, err := c.DowngradeLock(ending(), write)
	wantErr(t, err, context.Canceled)
}

// trips is a context that has something happen just before it says whether it has
// ended.
type trips struct {
	context.Context
	before func()
}

func (c trips) Err() error {
	c.before()
	return c.Context.Err()
}

// A lock that is lost in the very moment of a call with its own context is told to be
// lost.
func TestExtendAsItIsLost(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		c, other := open(t, store, nil), open(t, store, nil)
		l := c.lock(t, "k", time.Minute)
		ctx := trips{l.Context(t.Context()), func() {
			if _, err := other.ForceRelease(t.Context(), "k", 0); err != nil {
				t.Error(err)
			}
			<-l.Done()
		}}
		if err := l.Extend(ctx, time.Minute); !errors.Is(err, dlm.ErrLost) {
			t.Errorf("extend: %v, want the loss", err)
		}
	})
}
