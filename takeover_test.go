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
	"github.com/go-dlm/dlm/memlock"
)

const (
	tickKey    = "job@tick"
	tickWindow = time.Hour
	tickTTL    = 30 * time.Second // the default
)

var errJob = errors.New("the job failed")

// tickCall is one node's call of Takeover.Do. Read its fields after wait.
type tickCall struct {
	cancel     context.CancelFunc
	done       chan struct{}
	lock       *dlm.Lock // nil unless the job ran
	err        error
	panicked   bool
	returnedAt time.Time
}

// startTick calls Do in the background, and returns when the call blocks.
func startTick(t *testing.T, m dlm.OptionsManager, cfg *dlm.TakeoverConfig, job func(context.Context) error) *tickCall {
	t.Helper()
	takeover, err := dlm.NewTakeover(m, "job", tickWindow, cfg)
	if err != nil {
		t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(t.Context())
	c := &tickCall{cancel: cancel, done: make(chan struct{})}
	go func() {
		defer func() {
			c.panicked, c.returnedAt = recover() != nil, time.Now()
			close(c.done)
		}()
		c.err = takeover.Do(ctx, "tick", func(ctx context.Context) error {
			c.lock = dlm.LockFromContext(ctx)
			return job(ctx)
		})
	}()
	synctest.Wait()
	return c
}

func (c *tickCall) wait() *tickCall {
	<-c.done
	return c
}

func (c *tickCall) wantSkipped(t *testing.T) {
	t.Helper()
	if c.wait(); c.lock != nil || !errors.Is(c.err, dlm.ErrHeld) {
		t.Errorf("Do ran under %v and returned %v, want it to skip the tick", c.lock, c.err)
	}
}

func (c *tickCall) wantRun(t *testing.T) {
	t.Helper()
	if c.wait(); c.lock == nil || c.err != nil {
		t.Fatalf("Do ran under %v and returned %v, want a successful run", c.lock, c.err)
	}
}

// lasting returns a job that takes d and then returns result, unless its context ends first.
func lasting(d time.Duration, result error) func(context.Context) error {
	return func(ctx context.Context) error {
		select {
		case <-time.After(d):
			return result
		case <-ctx.Done():
			return ctx.Err()
		}
	}
}

// A renewal that the runner had given up on reaches the store after the run has finished.
func TestTakeoverAfterADelayedRenewal(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		var backend driver.Backend
		runner := openVia(t, store, nil, func(b driver.Backend) driver.Backend {
			backend = b
			return b
		})
		first := startTick(t, runner.Manager, nil, lasting(time.Second, nil))
		first.wantRun(t)
		late := []driver.Renewal{{Lease: driver.Lease{Key: tickKey, Owner: first.lock.Value, Token: first.lock.Token, TTL: tickTTL}}}
		backend.Extend(t.Context(), late)
		if late[0].Err != nil {
			t.Fatal(late[0].Err)
		}
		time.Sleep(tickWindow / 2)
		startTick(t, open(t, store, nil).Manager, nil, lasting(0, nil)).wantSkipped(t)
	})
}

func TestTakeoverConfig(t *testing.T) {
	t.Parallel()
	store := memlock.NewStore()
	with := func(change func(*driver.Properties)) *dlm.Manager {
		return openVia(t, store, nil, func(b driver.Backend) driver.Backend {
			props := b.Properties()
			change(&props)
			return drivertest.Intercept(b, drivertest.Hooks{Properties: func() driver.Properties { return props }})
		}).Manager
	}
	plain := open(t, store, nil).Manager
	blind := openVia(t, store, nil, func(b driver.Backend) driver.Backend { return drivertest.Hide(b, drivertest.Hidden{Inspector: true}) })
	for _, c := range []struct {
		m           dlm.OptionsManager
		job         string
		window, ttl time.Duration
		is          error
		want        string
	}{
		{plain, "job", time.Millisecond, 0, nil, ""},
		{plain, "job", dlm.MaxTTL, dlm.MaxTTL / 2, nil, ""},
		{nil, "job", time.Hour, 0, dlm.ErrInvalid, "manager is nil"},
		{plain, "", time.Hour, 0, dlm.ErrInvalid, "job is empty"},
		{plain, strings.Repeat("j", 502), time.Hour, 0, dlm.ErrInvalid, "key has 513 bytes"},
		{plain, "job", 0, 0, dlm.ErrInvalid, "window is 0s"},
		{plain, "job", dlm.MaxTTL + 1, 0, dlm.ErrInvalid, "window is"},
		{plain, "job", time.Minute, 31 * time.Second, dlm.ErrInvalid, "TakeoverConfig.TTL is 31s"},
		{plain, "job", time.Minute, -1, dlm.ErrInvalid, "TakeoverConfig.TTL is -1ns"},
		{open(t, store, &dlm.LockConfig{AutoRenew: dlm.Off}).Manager, "job", time.Hour, 0, dlm.ErrInvalid, "AutoRenew is Off"},
		{open(t, store, &dlm.LockConfig{RenewInterval: time.Minute}).Manager, "job", time.Hour, 0, dlm.ErrInvalid, "RenewInterval"},
		{with(func(p *driver.Properties) { p.MinTTL = time.Second }), "job", time.Second, 0, dlm.ErrInvalid, "twice the minimum TTL"},
		{with(func(p *driver.Properties) { p.SessionLeases = true }), "job", time.Hour, 0, errors.ErrUnsupported, "outlives its process"},
		{blind.Manager, "job", time.Hour, 0, errors.ErrUnsupported, "inspection"},
	} {
		_, err := dlm.NewTakeover(c.m, c.job, c.window, &dlm.TakeoverConfig{TTL: c.ttl})
		if !errors.Is(err, c.is) || !strings.Contains(fmt.Sprint(err), c.want) {
			t.Errorf("window %v, TTL %v: error is %v, want %v with %q", c.window, c.ttl, err, c.is, c.want)
		}
	}
}

// With all defaults, a runner that has renewed several times dies. One standby runs the
// tick when the lease has expired, and the tick then stays finished for exactly the window.
func TestTakeoverAfterCrash(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		runner, second, third := open(t, store, nil), open(t, store, nil), open(t, store, nil)
		job := lasting(5*time.Minute, nil)
		first := startTick(t, runner.Manager, nil, job)
		calls := []*tickCall{startTick(t, second.Manager, nil, job), startTick(t, third.Manager, nil, job)}
		time.Sleep(2*time.Minute + time.Second)
		defer runner.Sever()()
		info, err := second.GetLock(t.Context(), tickKey)
		if err != nil {
			t.Fatal(err)
		}
		expiry := time.Now().Add(info.Holders[0].Remaining)

		wantLoss(t, first.wait().err, dlm.ReasonExpired)
		if calls[0].wait().lock == nil {
			slices.Reverse(calls)
		}
		winner, other := calls[0], calls[1]
		winner.wantRun(t)
		other.wantSkipped(t)
		if late := winner.lock.AcquiredAt.Sub(expiry); late < 0 || late > time.Millisecond || winner.lock.Token <= first.lock.Token {
			t.Errorf("took over %v after the expiry, with token %d after %d", late, winner.lock.Token, first.lock.Token)
		}
		if !strings.Contains(first.lock.Value, "+run:3600s/") || !strings.Contains(winner.lock.Value, "+takeover:3600s/") {
			t.Errorf("the runners are %s and %s", first.lock.Value, winner.lock.Value)
		}
		if lag := other.returnedAt.Sub(winner.returnedAt); lag < 0 || lag > time.Second {
			t.Errorf("the other standby returned %v after the run", lag)
		}

		if err := errors.Join(second.Close(t.Context()), third.Close(t.Context())); err != nil {
			t.Fatal(err)
		}
		late := open(t, store, nil)
		time.Sleep(time.Until(winner.returnedAt.Add(tickWindow - time.Nanosecond)))
		startTick(t, late.Manager, nil, job).wantSkipped(t)
		time.Sleep(time.Nanosecond)
		startTick(t, late.Manager, nil, job).wantRun(t)
	})
}

// Each way in which a run can end either finishes the tick or passes it on.
func TestTakeoverOutcomes(t *testing.T) {
	t.Parallel()
	type scene struct {
		*client
		call *tickCall
	}
	panics := func(context.Context) error { time.Sleep(time.Minute); panic("job") }
	stubborn := func(context.Context) error { time.Sleep(time.Minute); return nil }
	succeeds, fails := lasting(time.Minute, nil), lasting(time.Minute, errJob)
	failExtends := func(kind drivertest.FaultKind, times int) func(*testing.T, scene) {
		return func(_ *testing.T, s scene) {
			s.Inject(drivertest.Fault{Kind: kind, Op: drivertest.OpExtend, Times: times})
		}
	}
	for _, c := range []struct {
		name     string
		retry    bool
		job      func(context.Context) error
		justThen func(*testing.T, scene) // a nanosecond before the job ends
		want     error
		repeated bool
	}{
		{name: "success", job: succeeds},
		{name: "success with retry", retry: true, job: succeeds},
		{name: "failure", job: fails, want: errJob},
		{name: "failure with retry", retry: true, job: fails, want: errJob, repeated: true},
		{name: "panic", job: panics},
		{name: "panic with retry", retry: true, job: panics, repeated: true},
		{name: "shutdown", job: succeeds, justThen: func(_ *testing.T, s scene) { s.call.cancel() }, want: context.Canceled, repeated: true},
		{name: "success despite a shutdown", job: stubborn, justThen: func(_ *testing.T, s scene) { s.call.cancel() }},
		{name: "Close", job: stubborn, want: dlm.ErrLost, repeated: true, justThen: func(t *testing.T, s scene) {
			if err := s.Close(t.Context()); err != nil {
				t.Error(err)
			}
		}},
		{name: "unnoticed loss", job: stubborn, want: dlm.ErrLost, repeated: true, justThen: func(t *testing.T, s scene) {
			s.DropEvents(func(driver.Event) bool { return true })
			if _, err := s.ForceRelease(t.Context(), tickKey, 0); err != nil {
				t.Error(err)
			}
		}},
		{name: "mark fails at first", job: succeeds, justThen: failExtends(drivertest.Fail, 3)},
		{name: "mark's responses are lost at first", job: succeeds, justThen: failExtends(drivertest.Swallow, 3)},
		{name: "mark never arrives", job: succeeds, justThen: failExtends(drivertest.Fail, 0), want: dlm.ErrLost, repeated: true},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			bubble(t, func(t *testing.T) {
				store, cfg := memlock.NewStore(), &dlm.TakeoverConfig{RetryFailed: c.retry}
				runner := open(t, store, nil)
				first := startTick(t, runner.Manager, cfg, c.job)
				second := startTick(t, open(t, store, nil).Manager, cfg, succeeds)
				time.Sleep(time.Minute - time.Nanosecond)
				if c.justThen != nil {
					c.justThen(t, scene{runner, first})
				}
				if first.wait(); !errors.Is(first.err, c.want) || first.panicked != strings.HasPrefix(c.name, "panic") {
					t.Errorf("Do returned %v, panicked: %v; want %v", first.err, first.panicked, c.want)
				}
				if !c.repeated {
					second.wantSkipped(t)
					return
				}
				second.wantRun(t)
				if lag := second.lock.AcquiredAt.Sub(first.returnedAt); lag > time.Second {
					t.Errorf("the standby took over after %v", lag)
				}
			})
		})
	}
}

// A Once and a Takeover of one job run a tick once between them, whichever comes first.
func TestTakeoverBesideOnce(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		once, node := guard(t, open(t, store, nil), time.Minute), open(t, store, nil)
		claim, err := once.Claim(t.Context(), "tick")
		if err != nil {
			t.Fatal(err)
		}
		began := time.Now()
		during := startTick(t, node.Manager, nil, lasting(0, nil))
		if err := claim.End(t.Context()); err != nil {
			t.Fatal(err)
		}
		during.wantSkipped(t)
		if !during.returnedAt.Equal(began) {
			t.Errorf("stood by for %v behind a Once", during.returnedAt.Sub(began))
		}
		if err := once.Wait(t.Context()); err != nil {
			t.Fatal(err)
		}

		run := startTick(t, node.Manager, nil, lasting(time.Minute, nil))
		for _, when := range []string{"during", "after"} {
			if _, err := once.Claim(t.Context(), "tick"); !errors.Is(err, dlm.ErrHeld) {
				t.Errorf("Claim %s the run: %v, want ErrHeld", when, err)
			}
			run.wantRun(t)
		}
	})
}

// cutoff is how long a node stands by: the window less its drift margin.
const cutoff = tickWindow - 36*time.Second - time.Millisecond

// A standby gives up before the mark of a run that it has missed can expire.
func TestTakeoverWindow(t *testing.T) {
	t.Parallel()
	for name, c := range map[string]struct {
		run    time.Duration
		severs bool
		want   error
	}{
		"the run goes on":       {2 * tickWindow, false, dlm.ErrHeld},
		"the store is not seen": {time.Second, true, context.DeadlineExceeded},
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			bubble(t, func(t *testing.T) {
				store, began := memlock.NewStore(), time.Now()
				node := open(t, store, nil)
				first := startTick(t, open(t, store, nil).Manager, nil, lasting(c.run, nil))
				second := startTick(t, node.Manager, nil, lasting(0, nil))
				if c.severs {
					time.AfterFunc(tickWindow+2*time.Second, node.Sever())
				}
				if second.wait(); second.lock != nil || !errors.Is(second.err, c.want) || second.returnedAt.Sub(began) != cutoff {
					t.Errorf("after %v: ran under %v and returned %v", second.returnedAt.Sub(began), second.lock, second.err)
				}
				first.wantRun(t)
			})
		})
	}
}

// pausedManager stops, as a process can, before it sends an acquisition.
type pausedManager struct {
	dlm.OptionsManager
	pause time.Duration
}

func (m pausedManager) Acquire(ctx context.Context, key string, ttl time.Duration, opts *dlm.AcquireOptions) (*dlm.Lock, error) {
	time.Sleep(m.pause)
	return m.OptionsManager.Acquire(context.WithoutCancel(ctx), key, ttl, opts) // the timer of ctx is late too
}

func TestTakeoverAfterPause(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		c := open(t, memlock.NewStore(), nil)
		paused := startTick(t, pausedManager{c.Manager, tickWindow + time.Second}, nil, lasting(0, nil))
		startTick(t, c.Manager, nil, lasting(0, nil)).wantRun(t)
		if paused.wait(); paused.lock != nil || !errors.Is(paused.err, context.DeadlineExceeded) {
			t.Errorf("the paused node ran under %v and returned %v", paused.lock, paused.err)
		}
		if holders := c.holders(t, tickKey); holders != nil {
			t.Errorf("the tick has the holders %v", holders)
		}
	})
}

// ttlLimit is a store with a maximum TTL.
type ttlLimit struct {
	driver.Backend
	longest time.Duration
}

func (b ttlLimit) Unwrap() driver.Backend { return b.Backend }

func (b ttlLimit) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	if req.TTL > b.longest {
		return driver.Lease{}, fmt.Errorf("%w: above max_ttl", driver.ErrInvalid)
	}
	return b.Backend.Acquire(ctx, req)
}

// A job whose end could not be recorded would run on every node, so it runs on none.
func TestTakeoverWindowAboveTheStoresLimit(t *testing.T) {
	t.Parallel()
	bubble(t, func(t *testing.T) {
		c := openVia(t, memlock.NewStore(), nil, func(b driver.Backend) driver.Backend { return ttlLimit{b, time.Minute} })
		call := startTick(t, c.Manager, nil, lasting(0, nil)).wait()
		if call.lock != nil || !errors.Is(call.err, dlm.ErrInvalid) || !strings.Contains(call.err.Error(), "window of 1h0m0s") {
			t.Errorf("ran under %v and returned %v", call.lock, call.err)
		}
		if holders := c.holders(t, tickKey); holders != nil {
			t.Errorf("the tick has the holders %v", holders)
		}
	})
}

// disturb injects random faults into a client until stop is closed: lost requests, lost
// responses, and partitions of up to twice the TTL.
func disturb(c *client, random *rand.Rand, ttl time.Duration, stop <-chan struct{}) {
	kinds := []drivertest.FaultKind{drivertest.Refuse, drivertest.Fail, drivertest.Swallow, drivertest.HangAfter}
	for !isDone(stop) {
		time.Sleep(time.Duration(random.Int64N(int64(2 * ttl))))
		var heal func()
		if random.IntN(3) == 0 {
			heal = c.Sever()
		} else {
			heal = c.Inject(drivertest.Fault{Kind: kinds[random.IntN(len(kinds))], Times: 1 + random.IntN(6)}).Remove
		}
		time.Sleep(time.Duration(random.Int64N(int64(2 * ttl))))
		heal()
	}
}

// Four nodes suffer faults, and their runs crash or pause; a fifth is healthy. Every tick
// finishes, no run starts while another's lock is valid or after one was confirmed, and
// tokens rise.
func TestTakeoverUnderFaults(t *testing.T) {
	t.Parallel()
	repeats := 0
	for seed := range longtest.Pick[uint64](15, 500) {
		bubble(t, func(t *testing.T) { repeats += takeoverUnderFaults(t, seed) - 1 })
	}
	if repeats == 0 {
		t.Error("no run was taken over, so the faults test nothing")
	}
}

func takeoverUnderFaults(t *testing.T, seed uint64) (started int) {
	var (
		mu        sync.Mutex
		last      *dlm.Lock
		completed bool // a job has reached its end
		confirmed bool // and its Do has returned nil
		nodes     sync.WaitGroup
		faults    sync.WaitGroup
	)
	store, stop := memlock.NewStore(), make(chan struct{})
	for i := range uint64(5) {
		c, random, healthy := open(t, store, nil), rand.New(rand.NewPCG(seed, i)), i == 4
		if !healthy {
			faults.Go(func() { disturb(c, rand.New(rand.NewPCG(seed, i+100)), tickTTL, stop) })
		}
		takeover, err := dlm.NewTakeover(c.Manager, "job", tickWindow, nil)
		if err != nil {
			t.Fatal(err)
		}
		job := func(ctx context.Context) error {
			lock := dlm.LockFromContext(ctx)
			mu.Lock()
			if confirmed || last != nil && (last.Err() == nil || last.Token >= lock.Token) {
				t.Errorf("seed %d: %v started after %v; confirmed: %v", seed, lock, last, confirmed)
			}
			last = lock
			started++
			mu.Unlock()
			time.Sleep(time.Duration(random.Int64N(int64(2 * tickTTL))))
			if !healthy && random.IntN(2) == 0 { // a pause that outlasts the lease, or a crash
				defer c.Inject(drivertest.Fault{Kind: drivertest.Hang}).Remove()
				time.Sleep(2 * tickTTL)
			}
			mu.Lock()
			defer mu.Unlock()
			completed = completed || lock.Err() == nil
			return nil
		}
		nodes.Go(func() {
			time.Sleep(time.Duration(i)*time.Second + time.Duration(random.Int64N(int64(time.Second))))
			err := takeover.Do(t.Context(), "tick", job)
			mu.Lock()
			defer mu.Unlock()
			confirmed = confirmed || err == nil
			if healthy && (!completed || err != nil && !errors.Is(err, dlm.ErrHeld)) {
				t.Errorf("seed %d: the healthy node returned %v; a run has completed: %v", seed, err, completed)
			}
		})
	}
	nodes.Wait()
	close(stop)
	faults.Wait()
	return started
}
