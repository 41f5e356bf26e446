package dlm

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/sharing"
)

// Takeover runs each tick of a scheduled job on one node, like [Once], and repeats it
// on another if the runner dies. Nodes that find the tick running stand by. If the
// runner loses its lock, one of them runs the tick with a higher fencing token. When a
// run has finished, the others skip the tick.
//
// A tick runs at least once, not exactly once. A runner that dies or loses its lock
// after its last write, but before the store has recorded the end of the run, is
// repeated. Make the job safe to repeat, and have its resources check [Lock.Token].
//
// The window is how long a node stands by, and how long the key of a finished tick
// stays locked. The limits are:
//
//   - Nobody takes over after the window. Make it longer than the longest run plus
//     the TTL.
//   - A node that starts after a tick has finished runs it again if it first reaches
//     the store more than a window after that.
//   - A run that hangs keeps its lock. LockConfig.MaxHold limits a run, and a standby
//     then takes over.
//   - Runs of different ticks can overlap, and their fencing tokens are unordered.
//
// Nodes that use a Once and nodes that use a Takeover for one job exclude each other,
// so they can be changed one at a time. A run under a Once is never taken over. Any
// other lock on the tick's key only delays the run.
//
// A Takeover has no state, needs no closing, and is safe for concurrent use.
type Takeover struct {
	m      OptionsManager
	job    string
	window time.Duration // whole seconds
	cfg    TakeoverConfig
}

// TakeoverConfig configures a [Takeover]. A nil *TakeoverConfig or a zero field
// selects the default.
type TakeoverConfig struct {
	// TTL is how long the standbys wait for a runner that has died or lost its
	// connection. It must be at most half the window. Defaults to 30s, or to a third
	// of the window if that is less.
	TTL time.Duration
	// RetryFailed passes the tick to a standby if the function returns an error or
	// panics. A job that always fails then runs once on every node. By default a failed
	// run counts as finished.
	RetryFailed bool
}

const defaultTakeoverTTL = 30 * time.Second

// NewTakeover returns the Takeover of a job. It does not contact the store. The window
// is rounded up to whole seconds, and must be at most [MaxTTL]. The manager must renew
// its locks. An invalid argument gives an error that matches [ErrInvalid].
//
// A finished tick must stay locked after its process exits. The error therefore matches
// [errors.ErrUnsupported] on stores whose Properties have SessionLeases but not Detach:
// ZooKeeper, Consul and PostgreSQL advisory locks.
func NewTakeover(m OptionsManager, job string, window time.Duration, cfg *TakeoverConfig) (*Takeover, error) {
	switch {
	case m == nil:
		return nil, invalidf("manager is nil")
	case job == "":
		return nil, invalidf("job is empty")
	case window <= 0 || window > MaxTTL:
		return nil, invalidf("window is %v, must be above 0 and at most %v", window, MaxTTL)
	}
	if err := checkKey(job + onceSeparator + sharing.TTLCheckSuffix); err != nil {
		return nil, err
	}
	props := m.Properties()
	if props.SessionLeases && !props.Detach {
		return nil, unsupported("takeover needs a lock that outlives its process, and locks on %s end with theirs", props.Name)
	}
	t := &Takeover{m: m, job: job, window: (window + time.Second - 1).Truncate(time.Second)}
	if cfg != nil {
		t.cfg = *cfg
	}
	if t.cfg.TTL == 0 {
		t.cfg.TTL = min(defaultTakeoverTTL, t.window/3)
	}
	// Standbys tell a finished run by its TTL, so that of a running one must be well below it.
	if t.cfg.TTL < MinTTL || t.cfg.TTL > t.window/2 {
		return nil, invalidf("TakeoverConfig.TTL is %v, must be between %v and half the window, %v", t.cfg.TTL, MinTTL, t.window/2)
	}
	if props.MinTTL > t.window/2 {
		return nil, invalidf("window is %v, must be at least twice the minimum TTL of %s, %v", t.window, props.Name, props.MinTTL)
	}
	if mgr, ok := m.(*Manager); ok {
		if err := t.checkManager(mgr); err != nil {
			return nil, err
		}
	}
	return t, nil
}

func (t *Takeover) checkManager(m *Manager) error {
	if m.inspector == nil {
		return unsupported("takeover needs inspection, which %s does not support", m.props.Name)
	}
	if _, ok := driver.As[driver.Detacher](m.backend); m.props.SessionLeases && !ok {
		return unsupported("takeover needs a lock that outlives its process, and the wrapper of %s hides driver.Detacher", m.props.Name)
	}
	if err := m.cfg.checkAutoRenew("Takeover"); err != nil {
		return err
	}
	return m.cfg.checkRenewInterval(max(t.cfg.TTL, m.props.MinTTL))
}

// Do runs a tick, or stands by while another node runs it. A tick is as in [Once.Do].
// If it is "", a run and the window after it must end before the next run is due.
//
// If another node has finished the tick, or the key is still held at the end of the window,
// fn is not called and the error matches [ErrHeld]. A standby reads the key about once a
// second. It also locks that key plus "/standbys", only so that listings show it.
//
// The window counts from the call. Until it ends, Do retries while the store is unavailable,
// and reports each failed request to the manager's [Observer] as [EventStoreError]. The error
// then matches [context.DeadlineExceeded]. Do fails at once if the store refuses the
// credentials or a TTL as long as the window, or if a wrapper of the manager denies the call.
//
// The context passed to fn is derived from ctx and is canceled if the lock is lost.
// [LockFromContext] returns the lock; do not release or extend it. Do returns fn's
// error, joined with any error from recording the outcome:
//
//   - If the lock was lost, the error matches [ErrLost], whatever fn returned, and a
//     standby may run the tick again. [Manager.Close] causes such a loss.
//   - If fn fails after ctx has ended, as in a shutdown, a standby takes over at once.
//   - Any other run has finished the tick, even if fn failed or panicked; but see
//     TakeoverConfig.RetryFailed.
//
// [OutcomeOf] reports whether fn ran on this node.
func (t *Takeover) Do(ctx context.Context, tick string, fn func(ctx context.Context) error) (err error) {
	switch {
	case ctx == nil:
		return invalidf("context is nil")
	case fn == nil:
		return invalidf("function is nil")
	}
	key, err := tickKey(t.job, tick)
	if err != nil {
		return err
	}
	if err := checkKey(key + sharing.TTLCheckSuffix); err != nil {
		return err
	}
	listed := &presence{takeover: t, key: key + sharing.StandbySuffix}
	defer listed.wait() // after the run, so that a slow release does not delay it
	// Clear the owner: re-entry would let a run claim its own tick again.
	lock, err := t.claim(WithOwner(ctx, ""), key, listed)
	if err != nil {
		return notRun(err)
	}
	if err := t.beginRun(ctx, key, lock); err != nil {
		return notRun(joinRelease(ctx, t.m, lock, err))
	}
	succeeded := false
	defer func() {
		// This also runs if fn panics.
		err = afterRun(err, t.endRun(ctx, lock, succeeded))
	}()
	err = fn(lock.Context(ctx))
	succeeded = err == nil
	return err
}

// beginRun checks that a run may start under the lock, and enters its critical section.
func (t *Takeover) beginRun(ctx context.Context, key string, lock *Lock) error {
	if lock.g == nil {
		return invalidf("lock was not acquired from a Manager")
	}
	if err := t.checkManager(lock.g.m); err != nil { // NewTakeover cannot see a wrapped manager
		return err
	}
	if lock.TTL >= t.window { // the run would look finished
		return invalidf("the store has raised the TTL to %v, which is too long for a window of %v", lock.TTL, t.window)
	}
	if err := t.checkWindow(ctx, key); err != nil {
		return err
	}
	if err := ctxErr(ctx); err != nil {
		return err
	}
	if err := lock.Err(); err != nil {
		return err
	}
	return lock.enterSection()
}

// checkWindow fails if the store refuses a TTL as long as the window. No run could then
// be marked as finished, and every node would run the job in turn. Only a request reveals
// that limit. It uses another key, because a delayed one could look like a finished run.
func (t *Takeover) checkWindow(ctx context.Context, key string) error {
	ctx, cancel := context.WithTimeout(WithOwner(ctx, ""), releaseTimeout)
	defer cancel()
	probe, err := t.m.TryLock(ctx, key+sharing.TTLCheckSuffix, t.window)
	if err == nil {
		_ = joinRelease(ctx, t.m, probe, nil) // a probe that stays held blocks nothing
	}
	if permanent(err) && !errors.Is(err, ErrClosed) {
		return fmt.Errorf("dlm: a finished tick cannot stay locked for the window of %v: %w", t.window, err)
	}
	return nil
}

// endRun marks the tick as finished, or releases it to a standby.
func (t *Takeover) endRun(ctx context.Context, lock *Lock, succeeded bool) error {
	passOn := !succeeded && (t.cfg.RetryFailed || ctx.Err() != nil)
	var err error
	if !passOn {
		err = t.markFinished(ctx, lock)
	}
	lock.exitSection()
	if passOn || errors.Is(err, ErrLost) {
		releaseErr := joinRelease(ctx, t.m, lock, nil) // it returns a loss too
		return cmp.Or(err, releaseErr)
	}
	return err
}

// markFinished extends the lock to the window, and leaves it in the store. That one
// request decides between a finished tick and a takeover: it fails if the lock has
// expired, and after it the lock cannot expire within the window.
func (t *Takeover) markFinished(ctx context.Context, lock *Lock) error {
	m := lock.g.m
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), lock.TTL)
	defer cancel()
	err := t.sendMark(ctx, lock)
	for failures := 1; err != nil && !permanent(err) && !errors.Is(err, ErrLost) && lock.Err() == nil && ctx.Err() == nil; failures++ {
		sleep(ctx, m.ctx, m.policy.Backoff(failures))
		err = t.sendMark(ctx, lock)
	}
	if err != nil {
		err = fmt.Errorf("dlm: the tick may not be marked as finished, so a standby may run it again: %w", err)
		if lock.ofSession() { // without a release, it would look like a run for as long as the session lasts
			return joinRelease(ctx, t.m, lock, err)
		}
		// The store may have applied the extension, so a release could undo the mark.
		return cmp.Or(m.abandon(lock, lock.TTL, false), err)
	}
	if err := m.abandon(lock, t.window, true); err != nil {
		return err
	}
	if store, ok := driver.As[expiryReporter](m.backend); ok {
		ctx, cancel := context.WithTimeout(ctx, closeGrace)
		defer cancel()
		store.ReportPlannedExpiry(ctx, lock.Handle().lease())
	}
	return nil
}

// sendMark makes one request to keep the lock for the window.
func (t *Takeover) sendMark(ctx context.Context, lock *Lock) error {
	if !lock.ofSession() {
		return t.m.ExtendLock(ctx, lock, t.window)
	}
	m := lock.g.m
	if err := m.enterHeld(ctx, lock); err != nil {
		return m.wrap("extend", lock.Key, err)
	}
	defer m.calls.Done()
	store, _ := driver.As[driver.Detacher](m.backend) // checkManager has found it
	err := m.callStore(ctx, "extend", lock.Key, func(ctx context.Context) error {
		return store.Detach(ctx, lock.Key, lock.Value, t.window)
	})
	return m.wrap("extend", lock.Key, err)
}
