package dlm

import (
	"context"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// EventKind is the kind of an [Event].
type EventKind uint8

// The kinds of events. Every lock has one EventAcquired and one EventReleased or
// EventLost. A downgrade ends one lock and acquires another. Every EventWaiting is
// followed by one EventWaitEnded.
const (
	// EventAcquired reports a new lock. Duration is how long the call took, and
	// Waited is set if it had to queue.
	EventAcquired EventKind = iota + 1
	// EventAcquireFailed reports a failed acquisition. Err is the reason, such as
	// [ErrHeld] or [context.Canceled]. Duration is how long the call took.
	EventAcquireFailed
	// EventWaiting reports that a caller joined a key's queue.
	EventWaiting
	// EventWaitEnded reports that a caller left the queue, with or without a
	// lock. Duration is how long it waited.
	EventWaitEnded
	// EventReleased reports a release. Duration is how long the lock was held,
	// and Err is the result of the release.
	EventReleased
	// EventExtended reports an automatic renewal or a successful Extend. Margin
	// is the time that was left until the previous deadline.
	EventExtended
	// EventExtendFailed reports a failed renewal of a lock that is still held.
	// Margin is the time left until its deadline.
	EventExtendFailed
	// EventLost reports a lost lock. Reason is the cause, and Duration is how
	// long the lock was held.
	EventLost
	// EventStoreError reports a failed request to the store, which the manager
	// may retry. Op names the request.
	EventStoreError
	// EventForced reports that [Manager.ForceRelease] removed a lock. Token and
	// Value identify that lock.
	EventForced
	// EventShardFailed reports that the function of a shard group has failed, or has not
	// returned within the drain timeout. Key is the shard's, Err the reason, and Duration
	// how long the call or the drain took.
	EventShardFailed
)

// Event describes something that a [Manager] did. Fields that do not apply to its
// Kind are zero.
type Event struct {
	Kind    EventKind
	Backend string
	// Op is the operation that failed, for EventStoreError: "acquire",
	// "extend", "release", "downgrade", "withdraw", "listen", "get", "list" or
	// "force".
	Op    string
	Key   string
	Value string
	Token int64
	Mode  driver.Mode
	// Waited is set for EventAcquired if the call had to queue.
	Waited   bool
	Duration time.Duration
	Margin   time.Duration
	Reason   LostReason
	Err      error

	// The fields below are set in the events that have a Value.

	// Time is when it happened, and Since when the store granted the lease, if that is known.
	Time, Since time.Time
	// TTL is the lease's time to live, and Permits the key's limit: 1 unless it is a semaphore.
	TTL     time.Duration
	Permits int
	// Nested is set if the lease neither starts nor ends with this lock: after re-entry,
	// and for both locks of a downgrade. Downgraded marks the latter's EventAcquired.
	Nested, Downgraded bool
	// Kept is for how long after Time the store may keep the lease of a lock that has ended:
	// after Detach, ReleaseAfter, Close or a failed release. Planned is set if the lease is
	// meant to expire then.
	Kept    time.Duration
	Planned bool
}

// Observer receives the events of a [Manager], for metrics, traces and logs. Set it
// in LockConfig.Observer.
//
// Observe must be safe for concurrent use. Acquisitions, releases and forced
// releases are reported in the caller's goroutine. Renewals and losses are
// reported in order by a background goroutine, possibly some time after they
// happened.
//
// A slow Observe delays the caller or the later background events, which queue in
// memory. It never delays a renewal or [Lock.Done]. The manager recovers and
// ignores a panic in Observe. Observe may use the manager and its locks, but must
// not call [Manager.Close].
type Observer interface {
	Observe(Event)
}

// Observers returns an observer that passes each event to all the given ones, in
// order. It skips nil observers.
func Observers(list ...Observer) Observer {
	var all observers
	for _, o := range list {
		if o != nil {
			all = append(all, o)
		}
	}
	return all
}

type observers []Observer

func (all observers) Observe(e Event) {
	for _, o := range all {
		observe(o, e)
	}
}

// observe shields the manager, and the other observers, from a panic.
func observe(o Observer, e Event) {
	defer func() { _ = recover() }()
	o.Observe(e)
}

// LeaseObserver is an [Observer] that also follows a lease in the store when no [Lock]
// stands for it.
type LeaseObserver interface {
	Observer
	// ObserveLease reports EventReleased, EventLost or EventExtended: for a [Handle], for
	// the releases of Close, for a failed release that succeeds later, and for the lease
	// that [Manager.ReleaseAfter] leaves. It can precede the event of the lock itself.
	ObserveLease(Event)
}

func (all observers) ObserveLease(e Event) {
	for _, o := range all {
		observeLease(o, e)
	}
}

// observeLease reports an event of a lease in the caller's goroutine.
func (m *Manager) observeLease(e Event) {
	e.Backend = m.props.Name
	observeLease(m.cfg.Observer, e)
}

func observeLease(o Observer, e Event) {
	defer func() { _ = recover() }()
	if l, ok := o.(LeaseObserver); ok {
		l.ObserveLease(e)
	}
}

// AcquireObserver is an [Observer] that needs the caller's context, such as a tracer.
type AcquireObserver interface {
	Observer
	// ObserveAcquire is called instead of Observe for EventAcquired and
	// EventAcquireFailed. The lock is nil after a failure. It may already be lost,
	// and its EventLost may then have come first.
	ObserveAcquire(ctx context.Context, lock *Lock, e Event)
}

func (all observers) ObserveAcquire(ctx context.Context, lock *Lock, e Event) {
	for _, o := range all {
		observeAcquire(ctx, o, lock, e)
	}
}

// observeAcquire reports the result of an acquisition in the caller's goroutine.
func (m *Manager) observeAcquire(ctx context.Context, lock *Lock, e Event) {
	if m.cfg.Observer == nil {
		return
	}
	if ctx == nil { // the event reports this mistake
		ctx = context.Background()
	}
	e.Backend = m.props.Name
	observeAcquire(ctx, m.cfg.Observer, lock, e)
}

func observeAcquire(ctx context.Context, o Observer, lock *Lock, e Event) {
	defer func() { _ = recover() }()
	if a, ok := o.(AcquireObserver); ok {
		a.ObserveAcquire(ctx, lock, e)
		return
	}
	o.Observe(e)
}
