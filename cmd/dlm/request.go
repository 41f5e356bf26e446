package main

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"os/signal"
	"slices"
	"strings"
	"syscall"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// request acquires one lock for dlm run or dlm acquire.
type request struct {
	*display.Messenger
	app       *app
	opts      *lockOptions
	store     *dlmurl.Store
	key       string
	name      string   // of the lock, for messages
	enclosing []string // see envHeld
	detached  bool     // the lock must outlive this process
	observer  dlm.Observer
	// obtain takes the lock from the manager. It may be called again if the store was busy.
	obtain    func(context.Context) (*dlm.Lock, error)
	recording *recording
	began     time.Time
	signals   chan os.Signal
	queued    chan struct{} // receives when the store has queued the request
	trace     *acquireTrace

	// Set by take.
	manager *dlm.Manager
	lock    *dlm.Lock
}

// newRequest validates the key and the store's URL and starts to catch signals.
// The caller must close the request.
func (a *app) newRequest(opts *lockOptions, key string) (*request, error) {
	if err := a.checkKey(key); err != nil {
		return nil, err
	}
	store, err := a.store()
	if err != nil {
		return nil, err
	}
	held, _ := a.LookupEnv(envHeld)
	r := &request{
		app: a, Messenger: display.NewMessenger(a.console(), opts.quiet), opts: opts, store: store, key: key, name: opts.describe(key),
		enclosing: strings.Fields(held), began: time.Now(), signals: make(chan os.Signal, 32), queued: make(chan struct{}, 1),
	}
	r.obtain = func(ctx context.Context) (*dlm.Lock, error) { return r.manager.Acquire(ctx, key, opts.ttl, &opts.acq) }
	r.recording = a.record(store, r.Say)
	r.trace = &acquireTrace{busy: make(chan error, 1)}
	r.trace.refused = func(err error) {
		r.Notice("warning: the store refuses this client's credentials or request; still waiting for %s: %s", r.name, display.PlainError(err))
	}
	a.sys().Notify(r.signals, append(slices.Clone(endings), syscall.SIGUSR1, syscall.SIGUSR2)...)
	// Writing to a closed pipe must not kill dlm while it holds the lock.
	a.sys().Notify(make(chan os.Signal, 1), syscall.SIGPIPE)
	return r, nil
}

func (r *request) close() {
	r.recording.close(r.app.journalWait())
	r.Messenger.Close()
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
	r.ClearStatus()
	if err == nil {
		if takeErr != nil && r.manager != nil {
			closeManager(r.manager, timeouts.Close)
		}
		if errors.Is(takeErr, dlm.ErrIndeterminate) {
			r.warnOfLeftover()
		}
		return r.failure(ctx, takeErr)
	}
	cancel()
	defer r.recording.close(timeouts.Leave)
	deadline := time.Now().Add(timeouts.Withdraw)
	if timeout, ok := errors.AsType[noResponseError](err); ok {
		_, _, lastErr := r.trace.snapshot()
		if isStoreFault(lastErr) || isBusy(lastErr) { // the store has responded, so a longer timeout is not the remedy
			err = unavailable(parent, r.store, lastErr)
		} else {
			err = exitWith(exitStore, "%s", timeout.describe(parent, r.store, lastErr))
		}
	}
	select {
	case <-done:
		if r.manager != nil {
			closeManager(r.manager, timeouts.Leave) // releases a lock that was granted meanwhile
		}
		if !errors.Is(takeErr, dlm.ErrIndeterminate) {
			return err
		}
	case <-time.After(max(time.Until(deadline), 50*time.Millisecond)):
	}
	r.warnOfLeftover()
	return err
}

// warnOfLeftover reports a request that could not be withdrawn.
func (r *request) warnOfLeftover() {
	if owner, _, _ := r.trace.snapshot(); owner != "" {
		r.Say("warning: the store may still grant the request and keep %s until it expires (--ttl %v); check with dlm get %s",
			r.name, r.opts.ttl, display.ShellQuote(r.key))
	}
}

// await shows progress until done is closed, or returns a reason to give up.
func (r *request) await(ctx context.Context, done <-chan struct{}) error {
	expired, stopTimer := make(chan error, 1), func() {}
	// A busy file is worth waiting for, unless the user has set a limit.
	if r.store.File == "" || r.app.globals.Changed("connect-timeout") {
		stopTimer = r.app.patientConnectTimer(ctx, r.store, r.trace.failing, func(err error) { expired <- err })
	}
	defer stopTimer()
	var busy <-chan error
	if !r.opts.acq.NoWait {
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
			r.Notice("waiting for %v to accept the request: %s", r.store, display.PlainError(err))
		case <-queued:
			stopTimer()
			queued = nil
			go r.monitor(ctx, states)
		case state := <-states:
			if r.waitsForItself(state) {
				return exitWith(exitNotAcquired, "deadlock: %s is held by an enclosing dlm run, which waits for this process; "+
					"use another key or remove one of the two", r.awaited())
			}
			r.ShowStatus("waiting for " + r.name + ": " + state.describe(time.Since(r.began)))
		case sig := <-r.signals:
			if slices.Contains(endings, sig) {
				return exitWith(exitSignal+int(sig.(syscall.Signal)), "%v while waiting for %s", sig, r.name)
			}
		}
	}
}

func (r *request) take(ctx context.Context) (err error) {
	// await ends it sooner. Without a deadline, some clients would apply a short one of their own.
	openCtx, cancel := context.WithTimeout(ctx, max(r.app.connectTimeout, maxSlowCall)+storeTimeout)
	defer cancel()
	r.trace.Backend, err = r.store.Open(openCtx)
	if err != nil {
		return unavailable(ctx, r.store, err)
	}
	r.manager, err = dlm.NewManager(r.trace, &dlm.LockConfig{
		Observer:   dlm.Observers(r, r.observer, r.recording.observer()),
		MaxRetries: retriesFor(r.tolerableOutage()),
		Label:      r.opts.acq.Label,
	})
	if err != nil {
		return err
	}
	if r.detached {
		if err := checkHandles(r.manager); err != nil {
			return err
		}
	}
	if r.opts.wait > 0 {
		ctx, cancel = context.WithTimeout(ctx, r.opts.wait)
		defer cancel()
	}
	for {
		r.lock, err = r.obtain(ctx)
		// A busy store is no outage, so the manager's limit on retries does not end the wait.
		if !isBusy(err) || r.opts.acq.NoWait || ctx.Err() != nil {
			return err
		}
	}
}

// tolerableOutage is how long the store may keep failing before dlm gives up: all
// of --wait, or a TTL if the wait has no limit. See await for the first response.
func (r *request) tolerableOutage() time.Duration {
	if r.opts.acq.NoWait {
		return r.app.connectTimeout
	}
	return max(r.app.connectTimeout, cmp.Or(r.opts.wait, r.opts.ttl))
}

// retriesFor returns how many retries last at least d. From the seventh on, each
// pause is at least 1s.
func retriesFor(d time.Duration) int { return max(10, 6+int(min(d/time.Second, math.MaxInt32/2))) }

// failure gives an error from take its message and exit code.
func (r *request) failure(ctx context.Context, err error) error {
	if limit, ok := errors.AsType[*dlm.LimitError](err); ok {
		return usageError("%s is in use with --slots %d, not %d; all users of a key must agree", display.Quote(r.key), limit.Have, limit.Want)
	}
	held, ok := errors.AsType[*dlm.LockConflictError](err)
	if !ok {
		return storeError(ctx, r.store, err)
	}
	// The conflict is old news if --wait ended during an outage or a refusal.
	if _, state, _ := r.trace.snapshot(); state.failures > retriesFor(r.app.connectTimeout) || errors.Is(state.cause, dlm.ErrInvalid) {
		return unavailable(ctx, r.store, state.cause)
	}
	if r.opts.items != nil {
		return r.poolIsFull()
	}
	text := r.name + " is held by " + display.Quote(held.Holder)
	switch {
	case slices.Contains(r.enclosing, held.Holder):
		text = r.name + " is held by an enclosing dlm run"
	case r.hidesConflicts():
		return &exitError{code: r.opts.conflictCode}
	case held.Holder == "":
		text = r.name + " is not available"
	}
	text += r.afterWaiting()
	if held.Reason != "" {
		text += ": " + held.Reason
	}
	return exitWith(r.opts.conflictCode, "not acquired: %s (see dlm get %s)", text, display.ShellQuote(r.key))
}

func (r *request) hidesConflicts() bool {
	return r.opts.quiet && r.opts.flags.Changed("conflict-exit-code")
}

// afterWaiting ends the message for a conflict.
func (r *request) afterWaiting() string {
	if r.opts.wait == 0 {
		return ""
	}
	return fmt.Sprintf(" after waiting %v", r.opts.wait)
}
