package runner

import (
	"cmp"
	"context"
	"errors"
	"math"
	"os"
	"os/signal"
	"strings"
	"sync/atomic"
	"syscall"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/cmd/dlm/internal/interrupt"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/sharing"
)

// request acquires one lock for dlm run or dlm acquire.
type request struct {
	env       *Env
	want      *Lock
	sys       System
	out       *display.Messenger
	key       string
	name      string   // of the lock, for messages
	enclosing []string // see envHeld
	detached  bool     // the lock must outlive this process
	observer  dlm.Observer
	// obtain takes the lock from the manager. It may be called again if the store was busy.
	obtain    func(context.Context) (*dlm.Lock, error)
	recording Recording
	began     time.Time
	signals   chan os.Signal
	queued    chan struct{} // receives when the store has queued the request
	trace     *acquireTrace

	minHold  time.Duration // of --min-hold
	window   time.Duration // of --takeover
	inOutage atomic.Bool   // a standby has reported that the store is unavailable

	// Set by take.
	manager *dlm.Manager
	lock    *dlm.Lock
}

// newRequest starts to catch signals. The caller must close the request.
func newRequest(env *Env, want *Lock) *request {
	held, _ := env.LookupEnv(envHeld)
	r := &request{
		env:       env,
		want:      want,
		sys:       cmp.Or[System](env.System, hostSystem{}),
		out:       display.NewMessenger(env.Console, env.Quiet),
		key:       want.Key,
		name:      want.describe(),
		enclosing: strings.Fields(held),
		began:     time.Now(),
		signals:   make(chan os.Signal, 32),
		queued:    make(chan struct{}, 1),
	}
	r.obtain = r.takeKey
	r.recording = env.Journal.Record(r.out.Say)
	r.trace = &acquireTrace{busy: make(chan error, 1), refused: r.warnOfRefusal}
	r.sys.Notify(r.signals, append(interrupt.Signals(), syscall.SIGUSR1, syscall.SIGUSR2)...)
	// Writing to a closed pipe must not kill dlm while it holds the lock.
	r.sys.Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	return r
}

func (r *request) close() {
	r.recording.Close(r.env.Journal.Wait)
	r.out.Close()
	signal.Stop(r.signals)
}

// Observe implements [dlm.Observer].
func (r *request) Observe(e dlm.Event) {
	if e.Kind == dlm.EventWaiting {
		task.Signal(r.queued)
	}
}

// acquire opens the store and takes the lock. After success, the caller must
// close r.manager. A signal ends it within a second, even if the store hangs.
func (r *request) acquire(parent context.Context) error {
	ctx, cancel := context.WithCancel(parent)
	defer cancel()
	var takeErr error
	done := make(chan struct{})
	go func() {
		defer close(done)
		takeErr = r.take(ctx)
	}()
	err := r.await(ctx, done)
	r.out.ClearStatus()
	if err == nil {
		if takeErr != nil && r.manager != nil {
			connect.CloseManager(r.manager, timeouts.Close)
		}
		if errors.Is(takeErr, dlm.ErrIndeterminate) {
			r.warnOfLeftover()
		}
		return r.explainTake(ctx, takeErr)
	}
	cancel()
	defer r.recording.Close(timeouts.Leave)
	deadline := time.Now().Add(timeouts.Withdraw)
	if timeout, ok := errors.AsType[connect.NoResponseError](err); ok {
		_, _, lastErr := r.trace.snapshot()
		if failure.IsStoreFault(lastErr) || failure.IsBusy(lastErr) { // the store has responded, so a longer timeout is not the remedy
			err = connect.Unavailable(parent, r.env.Store, lastErr)
		} else {
			err = failure.Errorf(failure.Unavailable, "%s", timeout.Describe(parent, r.env.Store, lastErr))
		}
	}
	select {
	case <-done:
		if r.manager != nil {
			connect.CloseManager(r.manager, timeouts.Leave) // releases a lock that was granted meanwhile
		}
		if !errors.Is(takeErr, dlm.ErrIndeterminate) {
			return err
		}
	case <-time.After(max(time.Until(deadline), 50*time.Millisecond)):
	}
	r.warnOfLeftover()
	return err
}

// warnOfRefusal reports that the store has begun to refuse a request that waits.
func (r *request) warnOfRefusal(err error) {
	r.out.Notice("warning: the store refuses this client's credentials or request; still waiting for %s: %s", r.name, display.PlainError(err))
}

// warnOfLeftover reports a request that could not be withdrawn.
func (r *request) warnOfLeftover() {
	if owner, _, _ := r.trace.snapshot(); owner != "" {
		r.out.Say("warning: the store may still grant the request and keep %s until it expires (--ttl %v); check with dlm get %s",
			r.name, r.want.TTL, display.ShellQuote(r.key))
	}
}

// await shows progress until done is closed, or returns a reason to give up.
func (r *request) await(ctx context.Context, done <-chan struct{}) error {
	expired, stopTimer := make(chan error, 1), func() {}
	// A busy file is worth waiting for, unless the user has set a limit. A standby only warns.
	if r.env.Store.File == "" || r.env.ConnectTimeout.Explicit || r.window > 0 {
		stopTimer = r.env.ConnectTimeout.Start(ctx, r.env.Store, r.storeProgress(), func(err error) {
			if !r.outlastsTimeout(ctx) {
				expired <- err
			}
		})
	}
	defer stopTimer()
	var busy <-chan error
	if !r.want.Options.NoWait {
		busy = r.trace.busy
	}
	queued, states := r.queued, make(chan waitState)
	for {
		select {
		case <-done:
			return nil
		case err := <-expired:
			return err
		case err := <-busy:
			stopTimer()
			busy = nil
			r.out.Notice("waiting for %v to accept the request: %s", r.env.Store, display.PlainError(err))
		case <-queued:
			stopTimer()
			queued = nil
			go r.monitor(ctx, states)
		case state := <-states:
			if r.waitsForItself(state) {
				return r.selfDeadlock()
			}
			r.out.ShowStatus("waiting for " + r.name + ": " + state.describe(time.Since(r.began)))
		case sig := <-r.signals:
			if interrupt.Is(sig) {
				return interruptedWhile(sig, "waiting for "+r.name)
			}
		}
	}
}

func (r *request) take(ctx context.Context) (err error) {
	r.trace.Backend, err = r.open(ctx)
	if err != nil {
		return connect.Unavailable(ctx, r.env.Store, err)
	}
	r.manager, err = dlm.NewManager(r.trace, &dlm.LockConfig{
		Observer:   dlm.Observers(r, r.observer, r.recording.Observer()),
		MaxRetries: retriesFor(r.tolerableOutage()),
		Label:      r.want.Options.Label,
	})
	if err != nil {
		return err
	}
	if r.detached {
		if err := connect.CheckHandles(r.manager); err != nil {
			return err
		}
	}
	if r.want.Wait > 0 {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, r.want.Wait)
		defer cancel()
	}
	for {
		r.lock, err = r.obtain(ctx)
		// A busy store is no outage, so the manager's limit on retries does not end the wait.
		if !failure.IsBusy(err) || r.want.Options.NoWait || ctx.Err() != nil {
			return err
		}
	}
}

func (r *request) open(ctx context.Context) (driver.Backend, error) {
	if r.window > 0 {
		return r.openInWindow(ctx)
	}
	// await ends it sooner. Without a deadline, some clients would apply a short one of their own.
	return r.openWithin(ctx, max(r.env.ConnectTimeout.Limit, connect.MaxSlowCall)+connect.StoreTimeout)
}

func (r *request) openWithin(ctx context.Context, timeout time.Duration) (driver.Backend, error) {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	return r.env.Store.Open(ctx)
}

// takeKey acquires the lock on the key itself.
func (r *request) takeKey(ctx context.Context) (*dlm.Lock, error) {
	if r.minHold > 0 {
		ctx = sharing.WithMinHold(ctx)
	}
	if r.want.Options.Resize {
		return r.resize(ctx)
	}
	return r.manager.Acquire(ctx, r.key, r.want.TTL, &r.want.Options)
}

// storeProgress tells whether the store is slow or silent.
func (r *request) storeProgress() connect.Progress {
	return connect.Progress{Connections: r.sys.Connections, Failing: r.trace.failing}
}

// tolerableOutage is how long the store may keep failing before dlm gives up: all
// of --wait, or a TTL if the wait has no limit. See await for the first response.
func (r *request) tolerableOutage() time.Duration {
	if r.want.Options.NoWait {
		return r.env.ConnectTimeout.Limit
	}
	return max(r.env.ConnectTimeout.Limit, cmp.Or(r.want.Wait, r.want.TTL))
}

// retriesFor returns how many retries last at least d. From the seventh on, each
// pause is at least 1s.
func retriesFor(d time.Duration) int { return max(10, 6+int(min(d/time.Second, math.MaxInt32/2))) }
