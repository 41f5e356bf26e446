// Package driver defines what a store must do to serve locks. Users of dlm
// never call it; they call package dlm, which does all waiting, retrying,
// renewing, timing and reporting. A backend does one atomic step per call.
//
// # What to implement
//
// Implement [Backend]. If the store can tell of changes, implement [Notifier].
// If its records can be read, implement [Inspector]; if an operator may remove
// a grant that is not his, [Forcer]. If it can change a grant's mode in one step,
// [Downgrader]; the limit of a key, [Resizer]; if it can grant several keys in one
// step, [MultiAcquirer]. Package dlm finds the optional interfaces through [As], so a
// wrapper that has an Unwrap method keeps them.
//
// Then run the conformance suite, package driver/drivertest. It is the
// checklist that counts.
//
// # The rules that no backend may break
//
//   - A key has at most Limit unexpired exclusive grants (1 for a lock), but for
//     those that were there when it was lowered, or any number of shared ones, never
//     both kinds.
//   - Tokens of one key rise strictly from grant to grant, are at least 1 and
//     below 2^53, and never repeat: not after an expiry, not after the key's
//     record has gone. Renewal and repetition keep the token.
//   - Release and Extend act on a grant only if owner and token are its own.
//     No call re-creates a grant that has gone.
//   - Waiters are granted in the order in which the store saw their tickets,
//     and a request without a ticket does not pass a live ticket.
//   - An expiry is judged by the store's own clock, never by comparing clocks
//     of two machines. Only durations cross this interface.
//   - Every method obeys its context: it returns soon after the context ends,
//     whatever the store does.
//   - All methods may be called concurrently.
//
// # Deadlocks
//
// A backend may look for parties that wait for each other in a circle, and says
// so in [Properties.Deadlocks]. It keeps [Request.Party] with tickets and grants. A
// live ticket waits for every other party that has an unexpired grant of the key,
// unless both are shared; a shared ticket waits for that of the last live exclusive
// ticket before it, too. (Whoever else is before it in the queue waits for the same
// grants.) Nothing else counts: not what has no party, and not keys with a limit above
// 1, where any of the holders may make room.
//
// Every Acquire that takes or refreshes a ticket and leaves its caller waiting is
// an occasion to look, so that what two steps at the same time did not see of each
// other is found by the next one. The caller is refused with a [*DeadlockError] if
// its ticket is the youngest of a circle, the one that was taken last, and in no
// other case: so one is refused, and the others go on. Which of two is the younger
// never changes. The same step takes the ticket away and serves the queue. The
// search may end without a result after 1,000 tickets.
//
// # Unknown outcomes
//
// An error that matches [ErrNotApplied], [ErrInvalid], [ErrDeadlock] or
// [errors.ErrUnsupported] says that the request certainly had no effect, but that
// ErrDeadlock takes the owner's ticket away. Any other failure is taken as unknown:
// package dlm repeats the request with the same owner, or withdraws it.
package driver

import (
	"context"
	"time"
)

// Mode is how a key is taken.
type Mode uint8

const (
	// Exclusive grants exclude all others, up to the limit of the key.
	Exclusive Mode = iota
	// Shared grants exclude exclusive ones only.
	Shared
)

func (m Mode) String() string {
	if m == Shared {
		return "shared"
	}
	return "exclusive"
}

// Request asks for a grant. Package dlm has checked it: the key is non-empty
// UTF-8 of at most 512 bytes, the TTL lies within the backend's [Properties],
// the limit is at least 1, and 1 for shared requests.
type Request struct {
	Key string
	// Owner is the unique value of this acquisition. It is opaque. All its requests
	// come from one Backend; another may be asked to renew or release what it has.
	Owner string
	// TTL is how long the grant lasts unless it is renewed.
	TTL time.Duration
	// Mode is Exclusive or Shared.
	Mode Mode
	// Limit is how many exclusive grants the key may have at once: 1 for a
	// lock, n for a semaphore of n permits. Callers that use a key at the same
	// time with different limits get a [*LimitError]; but see [Resizer].
	Limit int
	// Enqueue asks for a ticket if the key cannot be granted now. Without it
	// a refused request leaves nothing behind.
	Enqueue bool
	// Manager names the caller's subscription: wake-ups for this request go
	// to the [Notifier.Listen] call with the same name. It may be empty.
	Manager string
	// Party is the line of work that the acquisition belongs to: while one of its
	// requests waits, what it holds is not given back, but for what is left of calls that
	// failed. It is opaque, of at most 64
	// bytes, and empty for an acquisition that takes no part in the search for
	// deadlocks. Backends that do not search ignore it.
	Party string
}

// Lease is a grant.
type Lease struct {
	Key   string
	Owner string
	// Token is the fencing token.
	Token int64
	// TTL is the granted time to live: at least the requested one, more where
	// the store has a floor or a step. In a call to Extend it is the wanted
	// one.
	TTL  time.Duration
	Mode Mode
	// Age is how long before the start of the call that returned it the lease
	// began to run. It is zero wherever the call itself started or restarted
	// the lease; stores whose leases ride on a shared session set it.
	Age time.Duration
}

// Renewal is one entry of a batch for [Backend.Extend]: Lease goes in, and
// Lease.TTL, Lease.Age and Err come out.
type Renewal struct {
	Lease Lease
	Err   error
}

// TokenStrength says what the tokens of a store rest on.
type TokenStrength uint8

const (
	// TokensStrict rise for as long as the store keeps acknowledged writes.
	TokensStrict TokenStrength = iota
	// TokensClock may fall behind when the store loses writes and its wall
	// clock is set back at the same time.
	TokensClock
)

// Properties describes a backend. They are constant for its life.
type Properties struct {
	// Name is the backend's name in errors and metrics, such as "redis".
	Name string
	// Tokens says what the fencing tokens rest on.
	Tokens TokenStrength
	// MinTTL is the shortest TTL that is granted: a shorter request is raised
	// to it. Zero means no floor beyond that of package dlm.
	MinTTL time.Duration
	// LivenessWindow bounds how long a waiter that has died can hold up those
	// behind it. A ticket, and a grant that was handed over and not yet
	// confirmed, lapses three quarters of the window after the waiter's last
	// Acquire; package dlm repeats Acquire four times in a window. A ticket
	// that has lapsed is passed over, but keeps its place for as long again, in
	// case its waiter was only slow. Zero means that tickets belong to a
	// session which the backend keeps alive itself.
	LivenessWindow time.Duration
	// FairQueue says that waiters are served in order of arrival.
	FairQueue bool
	// SharedMode and Permits say which requests beyond a plain exclusive
	// lock are served: Mode Shared, and a Limit above 1.
	SharedMode, Permits bool
	// Downgrade says that the backend is a [Downgrader], MultiAcquire that it is a
	// [MultiAcquirer], and Resize that it is a [Resizer].
	Downgrade, MultiAcquire, Resize bool
	// Deadlocks says that parties that wait for each other in a circle are found,
	// and one of them refused with a [*DeadlockError].
	Deadlocks bool
	// SessionLeases says that grants last as long as a session of this
	// backend, whatever their TTL: package dlm then releases a grant whose
	// TTL has run out.
	SessionLeases bool
	// PollInterval is how often the first of a manager's waiters for a key looks
	// again when there is no Notifier, or none at the moment. Those behind it look
	// less often, if they have a [HeldError.Ticket]. Zero means one second.
	PollInterval time.Duration
}

// Backend is a store's driver.
type Backend interface {
	// Acquire grants the key, or refuses with a [*HeldError]; with
	// Request.Enqueue the owner then has a ticket.
	//
	// It is idempotent by owner. An owner that holds the key gets its grant
	// again, same token, running for at least its TTL from now: the call counts
	// as a renewal, and confirms a grant that was handed over. An owner that
	// has a ticket keeps its place, and the ticket is refreshed.
	//
	// A request that would wait in a circle can be refused with a
	// [*DeadlockError], see Deadlocks in the package comment; then the owner has
	// no ticket any more.
	//
	// Any Acquire that is not refused as invalid drops what has expired on the
	// key and serves its queue, so that waiters move on even when nobody
	// releases.
	Acquire(ctx context.Context, req Request) (Lease, error)

	// Extend renews a batch of grants and answers in place, one by one. A
	// grant then runs for at least the given TTL from now; it is never
	// shortened, so that a request which arrives late does no harm. Entries
	// that are not held by that owner with that token get a [*LostError] with
	// the key and token of the entry. A failure of the whole call is written
	// into every entry.
	Extend(ctx context.Context, batch []Renewal)

	// Release gives up the owner's grant of the lease's key and hands the key
	// to the head of the queue in the same step. If the grant is not there,
	// it returns a [*LostError] with the lease's key and token.
	//
	// A zero token withdraws whatever the owner has on the key, grant or
	// ticket; nothing being there is then no error.
	Release(ctx context.Context, lease Lease) error

	// Properties describes the backend.
	Properties() Properties

	// Close frees what the backend itself opened. It does not release grants,
	// and does not close a client that the user passed in. Calls after Close
	// return [ErrClosed]. A second Close does nothing.
	Close() error
}

// EventKind is the kind of an [Event].
type EventKind uint8

const (
	// EventUp says that the subscription stands from here on. Events before
	// it may have been missed, so package dlm looks again for every waiter.
	EventUp EventKind = iota + 1
	// EventGrant says that the release of another has handed the key to a
	// waiter, and carries the grant. The grant runs for the shorter of its TTL
	// and three quarters of the liveness window, counted from a moment not
	// before the waiter's last Acquire, until Acquire or Extend confirms it.
	EventGrant
	// EventWake says that a waiter should call Acquire again now. It may be
	// repeated.
	EventWake
	// EventLost says that a grant is gone; Err is the [*LostError] with its key
	// and token.
	EventLost
)

// Event is news from the store for one owner.
type Event struct {
	Kind EventKind
	// Ticket is set for EventGrant: the [HeldError.Ticket] that was granted.
	// Package dlm takes the grant only if that is the ticket it knows of. It
	// thereby tells a grant from one that came late, lapsed, and was followed
	// by a new ticket of the same owner.
	Ticket int64
	// Lease holds the grant for EventGrant; for EventWake and EventLost only
	// Key and Owner are set.
	Lease Lease
	// Err is set for EventLost.
	Err error
}

// Notifier is implemented by backends that can tell of changes.
type Notifier interface {
	// Listen delivers the events of all requests that name this manager, by
	// calling handle in order and never concurrently. handle does not block.
	// Listen calls it with EventUp once the subscription stands, and returns
	// when the context ends or the subscription breaks; package dlm then calls
	// it again after a pause. There is at most one Listen call per manager.
	//
	// Delivery is not guaranteed, and an event may overtake the answer of a
	// call that is under way. Package dlm goes on looking for itself, at a
	// slower pace.
	Listen(ctx context.Context, manager string, handle func(Event)) error
}

// KeyInfo is a snapshot of one key.
type KeyInfo struct {
	Key string
	// Limit is the limit in force, 0 if nobody holds or waits.
	Limit int
	// Holders are the unexpired grants, by rising token.
	Holders []HolderInfo
	// Waiters are the live tickets, head first.
	Waiters []WaiterInfo
}

// HolderInfo describes a grant.
type HolderInfo struct {
	Owner string
	Token int64
	Mode  Mode
	TTL   time.Duration
	// Held is how long ago the grant was made, by the store's clock. Stores that do not
	// record a hand-over count from when the ticket was taken.
	Held time.Duration
	// Remaining is how long the grant runs unless it is renewed.
	Remaining time.Duration
}

// WaiterInfo describes a ticket.
type WaiterInfo struct {
	Owner string
	Mode  Mode
	// Waiting is how long ago the ticket was taken, by the store's clock.
	Waiting time.Duration
}

// Inspector is implemented by backends whose records can be read.
type Inspector interface {
	// Inspect describes one key. A key that nobody holds or waits for is no
	// error: its KeyInfo has no holders and no waiters.
	Inspect(ctx context.Context, key string) (KeyInfo, error)

	// List describes up to limit keys that begin with prefix and sort after
	// the key given by after, in byte order, leaving out keys that nobody
	// holds or waits for. A limit of zero or less means 1,000. Fewer keys
	// than the limit mean that there are no more. A page that continues a long
	// listing may miss keys that were first locked after the listing began.
	List(ctx context.Context, prefix, after string, limit int) ([]KeyInfo, error)
}

// Forcer is implemented by backends that can remove somebody else's grant.
type Forcer interface {
	// ForceRelease removes the grant with this token from the key, or all its
	// grants if the token is 0, hands the key on, and returns what it
	// removed. Nothing to remove is no error. An error is about the rest: what is
	// returned with it has been removed.
	ForceRelease(ctx context.Context, key string, token int64) ([]HolderInfo, error)
}

// Downgrader is implemented by backends with shared grants that can turn an
// exclusive grant into a shared one.
type Downgrader interface {
	// Downgrade turns the owner's exclusive grant of the lease's key, which has
	// limit 1, into a shared one, in one step: at no time is the key free, or
	// held in both modes. The lease's Mode and TTL do not matter. Owner and token
	// stay, and so does the time that the grant has left. The same step serves the
	// queue, so that shared requests at its head enter beside the grant; an exclusive
	// one at the head goes on waiting, and all behind it.
	//
	// It is idempotent: a grant of that owner and token that is shared already
	// is a success. If the grant is not there, it returns a [*LostError] with
	// the lease's key and token. A grant with a larger limit is refused with an
	// error that matches [ErrInvalid].
	//
	// From then on an exclusive Acquire of the same owner, such as one that was
	// delayed on its way, is refused with an error that matches [ErrInvalid],
	// and changes nothing.
	Downgrade(ctx context.Context, lease Lease) error
}

// Resizer is implemented by backends with permits that can change the limit of a key
// while others hold it or wait for it.
type Resizer interface {
	// Resize is [Backend.Acquire] for a request that is to have its Limit in force in the
	// place of another one, from. Both are above 1, as whoever takes a key with limit 1 is
	// promised to be alone. The Mode is Exclusive, and Enqueue is set.
	//
	// If from is in force, all grants and tickets of the key that have it get the new
	// limit, and in the same step the request is served as by Acquire. So a higher limit
	// lets in as many of those who wait as there is room for, in their order. Those who hold
	// the key beyond a lower one stay, and nobody enters before fewer than the new limit
	// hold it. The new limit is in force for as long as somebody holds or waits, as any is.
	//
	// If another limit is in force, or if the owner has a grant or a ticket already, no
	// limit is changed, and the request is served as by Acquire. So one that is repeated or
	// comes late does not undo what was put in force after it; but for one that comes when
	// its owner has gone and from is in force again.
	//
	// Owners that hold the key or wait for it know nothing of this, and go on naming the
	// limit that they came with. So for an owner that has a grant or a ticket with a limit
	// above 1, the Acquire of a Resizer takes any other one above 1 for that; but for the one
	// in force, which can differ from that of a ticket that has lapsed.
	Resize(ctx context.Context, req Request, from int) (Lease, error)
}

// MultiAcquirer is implemented by backends that can grant several keys in one
// step.
type MultiAcquirer interface {
	// AcquireAll grants all of the requests, in their order, or none of them.
	// They are exclusive, have limit 1 and no Enqueue, and differ in their keys
	// and owners; there are two at least.
	//
	// A request can be granted if [Backend.Acquire] would grant it now: the key
	// is free, and nobody waits for it. If one cannot, or several, the call is
	// refused because of one of them: with a [*HeldError] that names its key, or
	// with what Acquire returns for it if it is not that the key is held. Then
	// nothing was granted, and nothing is left.
	//
	// It is idempotent by owner as Acquire is: an owner that holds its key
	// already gets its grant again, running for at least its TTL from now. A
	// refusal leaves such a grant as it is. It need not serve the queues of the
	// keys.
	//
	// An error that matches [errors.ErrUnsupported] says that these keys cannot
	// be granted in one step, though others could, and that the request had no
	// effect; package dlm then takes them one by one.
	AcquireAll(ctx context.Context, reqs []Request) ([]Lease, error)
}

// Severity says how much a [Finding] matters.
type Severity uint8

const (
	// SeverityOK says that it is as it should be.
	SeverityOK Severity = iota
	// SeverityUnknown says that it could not be found out.
	SeverityUnknown
	// SeverityWarning says that locks work, but that less is promised than could
	// be.
	SeverityWarning
	// SeverityCritical says that locks do not work, or can be lost in ordinary
	// operation.
	SeverityCritical
)

func (s Severity) String() string {
	switch s {
	case SeverityOK:
		return "ok"
	case SeverityUnknown:
		return "unknown"
	case SeverityWarning:
		return "warning"
	}
	return "critical"
}

// Finding is what a check of a store has found out about one thing.
type Finding struct {
	// Check names what was looked at, in one or two words that stay the same.
	Check    string
	Severity Severity
	// Server names the server that it is about, or is empty.
	Server string
	// Detail says what was found, in one sentence.
	Detail string
	// Fix says what to change, or is empty.
	Fix string
}

// Checker is implemented by backends that can tell whether their store is set
// up well for locks.
type Checker interface {
	// Check looks at the store and changes nothing that lasts. A store that
	// cannot be reached is a finding, not an error; the error is for calls that
	// could not be made, such as when the context has ended.
	Check(ctx context.Context) ([]Finding, error)
}

// As finds the first backend in b's chain of Unwrap methods that is a T.
func As[T any](b Backend) (T, bool) {
	for b != nil {
		if t, ok := b.(T); ok {
			return t, true
		}
		u, ok := b.(interface{ Unwrap() Backend })
		if !ok {
			break
		}
		b = u.Unwrap()
	}
	var zero T
	return zero, false
}
