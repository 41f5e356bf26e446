package dlm

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/sharing"
)

// Once runs each tick of a scheduled job on one node, when every node has its own
// scheduler. A plain lock is not enough: a fast node can finish and release it
// before a node with a slower clock reaches the same tick. Once therefore keeps
// each tick locked for a minimum hold, however short the run is.
//
// No other node runs a tick while it is running, or within the minimum hold after
// the run began. The assumptions are those of any lock; see docs/GUARANTEES.md.
//
// A node that cannot reach the store skips the tick after two thirds of the minimum
// hold (at least 500ms), with an error that matches [context.DeadlineExceeded]. If it
// waited longer, another node's hold could end, and the tick would run twice.
//
// The limits are:
//
//   - A node that reaches a tick after the minimum hold runs it again. Make the hold
//     more than three times the sum of the clock skew and the longest scheduler delay.
//   - A run is not repeated if it fails or its node dies. A dead node's tick becomes
//     free when its lease expires, slightly more than one minimum hold after the
//     last renewal. [Takeover] repeats such a run.
//   - A tick may not run at all. A node whose claim times out withdraws it, possibly
//     after the others were refused. On a Redis quorum, simultaneous claims can all
//     be refused.
//   - Runs of different ticks can overlap, and their fencing tokens are unordered.
//     Take a lock inside the run if that matters.
//   - On stores with SessionLeases in their Properties (etcd, ZooKeeper, Consul and
//     PostgreSQL advisory locks), the hold ends with the process. Call Wait before
//     it exits. On other stores the hold outlasts the process and [Manager.Close].
//
// A Once is safe for concurrent use.
type Once struct {
	m       LockManager
	job     string
	minHold time.Duration
	ttl     time.Duration

	mu    sync.Mutex
	holds int           // claims whose run or minimum hold continues
	idle  chan struct{} // closed when holds falls to 0; nil if nobody waits
}

// onceSeparator separates the job from the tick in a key. A tick must not contain
// it, so that different pairs have different keys.
const onceSeparator = "@"

// tickKey returns the key of a job's tick.
func tickKey(job, tick string) (string, error) {
	if strings.Contains(tick, onceSeparator) {
		return "", invalidf("tick %q must not contain %q", tick, onceSeparator)
	}
	return job + onceSeparator + tick, nil
}

// NewOnce returns the Once of a job. All nodes must use the same job name and
// minimum hold, which must be between [MinTTL] and half of [MaxTTL]. The manager
// must renew its locks, and its MaxHold must not be below the minimum hold. An
// invalid argument gives an error that matches [ErrInvalid].
//
// A tick's TTL is just above the minimum hold, so that should be at least three times
// as long as the slowest call to the store.
func NewOnce(m LockManager, job string, minHold time.Duration) (*Once, error) {
	if m == nil {
		return nil, invalidf("manager is nil")
	}
	if job == "" {
		return nil, invalidf("job is empty")
	}
	if err := checkKey(job + onceSeparator); err != nil {
		return nil, err
	}
	if minHold < MinTTL || minHold > MaxTTL/2 {
		return nil, invalidf("minimum hold is %v, must be between %v and %v", minHold, MinTTL, MaxTTL/2)
	}
	if mgr, ok := m.(*Manager); ok {
		if err := mgr.cfg.checkOnce(minHold); err != nil {
			return nil, err
		}
	}
	// The TTL exceeds the minimum hold by more than the drift margin and a late timer,
	// so the hold needs no renewal.
	return &Once{m: m, job: job, minHold: minHold, ttl: minHold + minHold/20 + 20*time.Millisecond}, nil
}

func (c *LockConfig) checkOnce(minHold time.Duration) error {
	if c.MaxHold > 0 && c.MaxHold < minHold {
		return invalidf("minimum hold is %v, must not exceed LockConfig.MaxHold, %v", minHold, c.MaxHold)
	}
	return c.checkAutoRenew("Once")
}

// TickAt returns the name of the tick at a time. Pass the scheduled time, not the
// actual start, which differs between nodes.
func TickAt(planned time.Time) string { return planned.UTC().Format(time.RFC3339Nano) }

// Do claims a tick and calls fn. If the tick is running or within its minimum hold,
// fn is not called and the error matches [ErrHeld]. Do returns when fn does; the
// rest of the hold passes in the background.
//
// A tick is any string without "@", such as the result of [TickAt]. If the scheduler
// cannot name its ticks, pass "" and make the minimum hold shorter than the interval
// between runs.
//
// The context passed to fn is derived from ctx and is canceled if the lock is lost.
// The error then matches [ErrLost], whatever fn returned. Otherwise Do returns fn's
// error, joined with that of the release if the run outlasted the minimum hold. A
// panic in fn continues, and counts as a run. [OutcomeOf] reports whether fn ran.
func (o *Once) Do(ctx context.Context, tick string, fn func(ctx context.Context) error) (err error) {
	if fn == nil {
		return invalidf("function is nil")
	}
	c, err := o.Claim(ctx, tick)
	if err != nil {
		return notRun(err)
	}
	defer func() {
		// This also runs if fn panics.
		ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), releaseTimeout)
		defer cancel()
		err = afterRun(err, c.End(ctx))
	}()
	return fn(c.lock.Context(ctx))
}

// Claim is this node's right to run one tick. It is safe for concurrent use.
type Claim struct {
	o     *Once
	lock  *Lock
	until time.Time // end of the minimum hold

	mu    sync.Mutex
	ended bool
}

// Claim is like [Once.Do] for a run that cannot be passed as a function. The caller
// must call [Claim.End] when the run is over.
func (o *Once) Claim(ctx context.Context, tick string) (*Claim, error) {
	if ctx == nil {
		return nil, invalidf("context is nil")
	}
	key, err := tickKey(o.job, tick)
	if err != nil {
		return nil, err
	}
	window := max(o.minHold/3*2, minClaimWindow)
	tryCtx, cancel := context.WithTimeoutCause(ctx, window, errClaimLate)
	defer cancel()
	cutoff := time.Now().Add(window)
	tryCtx = sharing.WithMinHold(tryCtx)
	// Clear the owner: re-entry would let a run claim its own tick again.
	lock, err := o.m.TryLock(WithOwner(tryCtx, ""), key, o.ttl)
	if err != nil {
		return nil, err
	}
	if err := o.beginRun(lock, cutoff); err != nil {
		return nil, joinRelease(ctx, o.m, lock, err)
	}
	o.mu.Lock()
	defer o.mu.Unlock()
	o.holds++
	return &Claim{o: o, lock: lock, until: lock.AcquiredAt.Add(o.minHold)}, nil
}

// onceLabel adds the role by which the standbys of a [Takeover] tell a minimum hold from
// a plain lock, if ctx is that of such a claim.
func onceLabel(ctx context.Context, label string) string {
	if !sharing.IsMinHold(ctx) {
		return label
	}
	opts := AcquireOptions{role: sharing.OnceRole}
	return opts.labelOr(label)
}

// minClaimWindow leaves time for a round trip however short the minimum hold is.
const minClaimWindow = 500 * time.Millisecond

var errClaimLate = errors.New("dlm: tick skipped: not claimed within two thirds of the minimum hold, so another node may have run it")

// beginRun checks that a run may start under the lock, and enters its critical
// section.
func (o *Once) beginRun(lock *Lock, cutoff time.Time) error {
	if lock.AcquiredAt.After(cutoff) { // the process was paused, and the timer is late
		return fmt.Errorf("%w: %w", context.DeadlineExceeded, errClaimLate)
	}
	if lock.g != nil { // NewOnce cannot see a wrapped manager's settings
		if err := lock.g.m.cfg.checkOnce(o.minHold); err != nil {
			return err
		}
	}
	lock.keep()
	if err := lock.Err(); err != nil {
		return err // Close may have released the tick before it was marked as kept
	}
	return lock.enterSection()
}

// Lock returns the claim's lock, whose Context is canceled if the tick is lost. Do
// not release it: that would end the minimum hold.
func (c *Claim) Lock() *Lock { return c.lock }

// End marks the run as finished. If the minimum hold has passed, End releases the
// tick and returns the result. Otherwise the tick is released later in the
// background; End contacts the store only if the lease is too short to cover the
// hold. If the tick was lost during the run, the error matches [ErrLost]. Later
// calls do nothing and return nil.
func (c *Claim) End(ctx context.Context) error {
	if ctx == nil {
		return invalidf("context is nil")
	}
	c.mu.Lock()
	ended := c.ended
	c.ended = true
	c.mu.Unlock()
	if ended {
		return nil
	}
	c.lock.exitSection()
	left := time.Until(c.until)
	if err := c.lock.Err(); err != nil || left <= 0 {
		defer c.o.over()
		return c.o.m.ReleaseLock(ctx, c.lock)
	}
	if !c.lock.ofSession() && c.lock.Deadline().Before(c.until) {
		// A slow response used up part of the lease, and the process may exit next.
		// If the extension fails, automatic renewal continues while the process lives.
		_ = c.o.m.ExtendLock(ctx, c.lock, c.o.ttl)
	}
	c.lock.finalize(c.until)
	time.AfterFunc(left, func() {
		defer c.o.over()
		ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
		defer cancel()
		_ = c.o.m.ReleaseLock(ctx, c.lock) // if this fails, the lease expires
	})
	return nil
}

// over records that a claim's hold has ended.
func (o *Once) over() {
	o.mu.Lock()
	defer o.mu.Unlock()
	if o.holds--; o.holds == 0 && o.idle != nil {
		close(o.idle)
		o.idle = nil
	}
}

// Wait blocks until all runs and minimum holds of this Once have ended. If ctx ends
// first, it returns the context's error.
func (o *Once) Wait(ctx context.Context) error {
	if ctx == nil {
		return invalidf("context is nil")
	}
	for {
		o.mu.Lock()
		if o.holds == 0 {
			o.mu.Unlock()
			return nil
		}
		if o.idle == nil {
			o.idle = make(chan struct{})
		}
		idle := o.idle
		o.mu.Unlock()
		select {
		case <-idle:
		case <-ctx.Done():
			return fmt.Errorf("dlm: ticks are still held: %w", ctxErr(ctx))
		}
	}
}
