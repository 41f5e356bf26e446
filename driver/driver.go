// Package driver defines the interface between package dlm and a lock store.
// Applications use package dlm, which does all waiting, retrying and renewing. A
// backend performs one atomic step per call.
//
// # Terms
//
// An owner is the unique value of one acquisition. A grant is an owner's hold on a
// key; it has a fencing token and a TTL, and a [Lease] describes it. A ticket is a
// waiter's entry in the key's queue. A hand-over grants a key to the next waiter in
// the step that frees it. A party is a group of acquisitions that wait together, such
// as those under one dlm.WithOwner id.
//
// # What to implement
//
// Implement [Backend], and any optional interface that the store supports:
//
//   - [Notifier] notifies waiters, so that they poll less.
//   - [Inspector] lists holders and waiters.
//   - [Forcer] removes another owner's grant.
//   - [Downgrader] turns an exclusive grant into a shared one.
//   - [Resizer] changes the limit of a key that is in use.
//   - [MultiAcquirer] grants several keys in one step.
//   - [Detacher] lets a grant outlive its session.
//   - [Checker] reports unsafe store settings.
//
// Package dlm finds these with [As], so a wrapper with an Unwrap method keeps them.
// Test the backend with package [github.com/go-dlm/dlm/driver/drivertest].
//
// # Rules
//
//   - A key has at most Limit unexpired exclusive grants, or any number of shared
//     grants, but never both kinds. Grants made before the limit was lowered may exceed
//     it.
//   - Each grant of a key has a larger token than all earlier ones, even after an
//     expiry or after the key's record was deleted. Tokens are at least 1 and below
//     2^53. A renewal or a repeated request keeps the token.
//   - Release and Extend act on a grant only if both owner and token match. No call
//     restores a grant that has ended.
//   - Waiters are served in the order in which the store received their tickets. A
//     request without a ticket does not overtake a live ticket.
//   - The store's clock decides expiry. Only durations cross this interface, so the
//     clocks of two machines are never compared.
//   - Every method returns promptly when its context ends, even if the store hangs.
//   - All methods are safe for concurrent use.
//
// # Deadlocks
//
// A backend that detects deadlocks sets [Properties.Deadlocks] and stores
// [Request.Party] with each ticket and grant. The wait-for graph has two kinds of
// edges:
//
//   - A live ticket waits for every other party that holds the key, unless both the
//     ticket and the grant are shared.
//   - A shared ticket also waits for the party of the nearest live exclusive ticket
//     ahead of it.
//
// Requests without a party add no edges. Neither do keys with a limit above 1,
// because any of their holders can make room.
//
// The backend searches for a cycle whenever Acquire creates or refreshes a ticket
// without granting the key. A cycle that concurrent calls missed is therefore found
// on a later refresh. Acquire returns a [*DeadlockError] only if the caller's ticket
// is the youngest in the cycle, so exactly one request fails. The relative age of two
// tickets never changes. The same step removes the ticket and serves the queue. The
// search may give up after 1,000 tickets.
//
// # Unknown outcomes
//
// An error that matches [ErrNotApplied], [ErrInvalid] or [errors.ErrUnsupported]
// means that the request had no effect. [ErrDeadlock] means that the owner has
// neither a grant nor a ticket. After any other failure the outcome is unknown, and
// package dlm repeats the request with the same owner or withdraws it. That includes
// [ErrClosed], because Close can interrupt a request that has been sent.
package driver

import (
	"context"
	"time"
)

// Mode is the kind of a grant: exclusive or shared.
type Mode uint8

const (
	// Exclusive grants exclude shared ones. A key has at most its limit of them.
	Exclusive Mode = iota
	// Shared grants exclude exclusive ones only.
	Shared
)

// String returns "exclusive" or "shared".
func (m Mode) String() string {
	if m == Shared {
		return "shared"
	}
	return "exclusive"
}

// Request asks for a grant. Package dlm has validated it: the key is non-empty UTF-8
// of at most 512 bytes, the TTL fits the backend's [Properties], and the limit is at
// least 1 (exactly 1 for a shared request).
type Request struct {
	Key string
	// Owner is an opaque value that is unique to this acquisition. All its requests go
	// to one Backend, but another Backend may renew or release its grant.
	Owner string
	// TTL is how long the grant lasts unless it is renewed.
	TTL time.Duration
	// Mode is Exclusive or Shared.
	Mode Mode
	// Limit is how many exclusive grants the key may have at once: 1 for a lock, n for a
	// semaphore. A request whose limit differs from that of the current holders or
	// waiters gets a [*LimitError]. See [Resizer] for the exception.
	Limit int
	// Enqueue asks for a ticket if the key cannot be granted now. Without it
	// a refused request leaves nothing behind.
	Enqueue bool
	// Manager names the [Notifier.Listen] call that receives the events for this
	// request. It may be empty.
	Manager string
	// Party groups acquisitions for deadlock detection. While one request of a party
	// waits, the party releases none of its grants, except those left by failed calls.
	// Party is opaque and at most 64 bytes long. If it is empty, or the backend does not
	// detect deadlocks, it is ignored.
	Party string
}

// Lease describes a grant.
type Lease struct {
	Key   string
	Owner string
	// Token is the fencing token.
	Token int64
	// TTL is the granted time to live. It exceeds the requested one if the store has a
	// minimum or rounds up. In a call to Extend, it is the requested TTL.
	TTL  time.Duration
	Mode Mode
	// Age is how long the lease had already been running when the call began. It is zero
	// if the call started or restarted the lease. Backends whose leases share a session
	// set it.
	Age time.Duration
}

// Renewal is one entry of a batch for [Backend.Extend]. The caller sets Lease. The
// backend sets Lease.TTL, Lease.Age and Err.
type Renewal struct {
	Lease Lease
	Err   error
}

// TokenStrength tells under which conditions a store's tokens keep rising.
type TokenStrength uint8

const (
	// TokensStrict rise for as long as the store keeps acknowledged writes.
	TokensStrict TokenStrength = iota
	// TokensClock tokens depend on the store's wall clock. They can fall if the store
	// loses writes and its clock is also set back.
	TokensClock
)

// Properties describes a backend. The values never change.
type Properties struct {
	// Name is the backend's name in errors and metrics, such as "redis".
	Name string
	// Tokens is the strength of the fencing tokens.
	Tokens TokenStrength
	// MinTTL is the shortest TTL that the store grants. Shorter requests are raised to
	// it. Zero means that only package dlm's minimum applies.
	MinTTL time.Duration
	// LivenessWindow bounds how long a dead waiter can delay those behind it. A ticket
	// lapses three quarters of a window after the waiter's last Acquire, and so does an
	// unconfirmed hand-over. Package dlm repeats Acquire four times per window. A lapsed
	// ticket is skipped, but keeps its position for another three quarters in case its
	// waiter was only slow. A backend that skips refreshes may keep a ticket longer.
	//
	// Zero means that tickets belong to a session that the backend keeps alive.
	LivenessWindow time.Duration
	// FairQueue reports that waiters are served in order of arrival.
	FairQueue bool
	// SharedMode reports support for [Shared] requests, and Permits for limits above 1.
	SharedMode, Permits bool
	// Downgrade, MultiAcquire and Resize report that the backend implements
	// [Downgrader], [MultiAcquirer] and [Resizer].
	Downgrade, MultiAcquire, Resize bool
	// Deadlocks reports that the backend detects deadlocks.
	Deadlocks bool
	// SessionLeases reports that grants last as long as the backend's session, whatever
	// their TTL. Package dlm then releases a grant when its TTL ends.
	SessionLeases bool
	// PollInterval is how often a manager's first waiter for a key polls while there is
	// no subscription. Later waiters poll less often if they have a [HeldError.Ticket].
	// Zero means one second.
	PollInterval time.Duration
	// TokenOffset is a number from 0 to 9e15 that is yet to be added to the backend's
	// tokens. A backend only reports it, and works with the store's own tokens.
	// dlm.NewManager and package dlmurl wrap such a backend in one that converts all tokens
	// and reports 0 here. An acquisition whose token would reach 2^53 matches [ErrInvalid].
	//
	// Clients with different offsets exclude each other, but their tokens cannot be compared.
	TokenOffset int64
	// Detach reports that the backend implements [Detacher].
	Detach bool
}

// Backend is one client of a lock store.
type Backend interface {
	// Acquire grants the key or returns a [*HeldError]. If a refused request has Enqueue
	// set, the owner has a ticket afterwards. Only if contention keeps a backend from storing
	// it in time may it refuse without one; the position is then a guess, and above 1.
	//
	// Acquire is idempotent per owner. If the owner holds the key, it returns the same
	// token, renews the grant for at least the TTL, and confirms a hand-over. If the
	// owner has a ticket, it refreshes the ticket and keeps its position.
	//
	// If waiting would deadlock, Acquire may remove the owner's ticket and return a
	// [*DeadlockError].
	//
	// Every valid Acquire also removes the key's expired grants and tickets and serves
	// its queue, so that waiters advance after a holder dies.
	Acquire(ctx context.Context, req Request) (Lease, error)

	// Extend renews a batch of grants and writes each result into its entry. A renewed
	// grant lasts for at least the given TTL from now. It is never shortened, so a
	// delayed request is harmless.
	//
	// The context can last until the grants' deadline, because a late success still
	// counts. Do not end the call earlier while the store may respond. Package dlm may
	// repeat a slow renewal in a concurrent call, which must not wait for the first.
	//
	// An entry whose owner and token do not hold the key gets a [*LostError] with the
	// entry's key and token. If the whole call fails, every entry gets the error.
	Extend(ctx context.Context, batch []Renewal)

	// Release ends the owner's grant and hands the key to the head of the queue in the
	// same step. If the grant does not exist, it returns a [*LostError] with the lease's
	// key and token.
	//
	// With a zero token, Release withdraws the owner's grant or ticket, and succeeds if
	// there is neither.
	Release(ctx context.Context, lease Lease) error

	// Properties describes the backend.
	Properties() Properties

	// Close frees the resources that the backend opened. It does not release grants or
	// close a client that the user passed in. Other methods then return [ErrClosed]. A
	// second Close does nothing.
	Close() error
}

// EventKind is the kind of an [Event].
type EventKind uint8

const (
	// EventUp reports that the subscription is active. Earlier events may have been
	// missed, so package dlm polls once for every waiter.
	EventUp EventKind = iota + 1
	// EventGrant reports a hand-over and carries the lease. Until Acquire or Extend
	// confirms it, the grant lasts for its TTL or three quarters of the liveness window,
	// whichever is shorter. The waiter counts that time from its last Acquire request.
	EventGrant
	// EventWake asks a waiter to call Acquire now. It may be sent more than once.
	EventWake
	// EventLost reports that a grant has ended. Err is a [*LostError] with its key and
	// token.
	EventLost
)

// Event is a notification from the store to one owner.
type Event struct {
	Kind EventKind
	// Ticket is the [HeldError.Ticket] that an EventGrant is for. Package dlm ignores
	// the grant unless this is the waiter's current ticket, because a delayed event can
	// refer to a ticket that has since lapsed.
	Ticket int64
	// Lease holds the grant for EventGrant; for EventWake and EventLost only
	// Key and Owner are set.
	Lease Lease
	// Err is set for EventLost.
	Err error
}

// Notifier is implemented by backends that can send notifications.
type Notifier interface {
	// Listen passes the events of all requests that name this manager to handle, in
	// order and one at a time. The first is EventUp. handle does not block.
	//
	// Listen returns when ctx ends or the subscription breaks. In the second case,
	// package dlm calls it again after a pause. A manager has at most one Listen call at
	// a time.
	//
	// Events may be lost, or arrive before the response to a call in flight. Package dlm
	// therefore keeps polling, at a lower rate.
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
	// Held is the age of the grant by the store's clock. Stores that do not record
	// hand-overs count from the creation of the ticket.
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

	// List describes up to limit keys that have the prefix and sort after the key after,
	// in byte order. It omits keys without holders or waiters. A limit of zero or less
	// means 1,000. A page shorter than the limit is the last one. Later pages may miss
	// keys that were first locked after the listing began.
	List(ctx context.Context, prefix, after string, limit int) ([]KeyInfo, error)
}

// Forcer is implemented by backends that can remove another owner's grant.
type Forcer interface {
	// ForceRelease removes the key's grant with this token, or all its grants if the
	// token is 0, and serves the queue. It returns the grants that it removed, even
	// together with an error. Finding nothing to remove is not an error.
	ForceRelease(ctx context.Context, key string, token int64) ([]HolderInfo, error)
}

// Downgrader is implemented by backends with shared grants that can turn an
// exclusive grant into a shared one.
type Downgrader interface {
	// Downgrade atomically turns the owner's exclusive grant into a shared one. The
	// grant keeps its owner, token and remaining time; the lease's Mode and TTL are
	// ignored. The same step admits the shared requests at the head of the queue, up to
	// the first exclusive one.
	//
	// Downgrade succeeds if the grant is already shared. If the grant does not exist, it
	// returns a [*LostError] with the lease's key and token. If the key's limit is above
	// 1, the error matches [ErrInvalid].
	//
	// Afterwards, an exclusive Acquire by the same owner, such as a delayed one, has no
	// effect and returns an error that matches [ErrInvalid].
	Downgrade(ctx context.Context, lease Lease) error
}

// Resizer is implemented by backends that can change the limit of a key while it has
// holders or waiters.
type Resizer interface {
	// Resize changes the key's limit from the value from to req.Limit, and serves req
	// like [Backend.Acquire] in the same step. Both limits are above 1, because the
	// holder of a plain lock must stay alone. The request is exclusive and has Enqueue
	// set.
	//
	// All grants and tickets with the old limit get the new one, which lasts until the
	// key has no holders or waiters. A higher limit admits waiters in order. A lower
	// limit removes no grants, but admits nobody until there are fewer holders than the
	// limit.
	//
	// If the current limit is not from, or the owner already has a grant or ticket,
	// Resize acts exactly like Acquire. A repeated or delayed request therefore cannot
	// undo a later change, unless its owner has released and the limit equals from again.
	//
	// Existing holders and waiters keep sending their old limit. If an owner has a grant
	// or ticket with a limit above 1, Acquire must accept any limit above 1 from it and
	// use the stored one instead. The exception is a request with the key's current
	// limit, which can differ from that of a lapsed ticket: it is used as sent.
	Resize(ctx context.Context, req Request, from int) (Lease, error)
}

// MultiAcquirer is implemented by backends that can grant several keys in one
// step.
type MultiAcquirer interface {
	// AcquireAll grants all requests or none, and returns the leases in the same order.
	// There are at least two requests, with distinct keys and owners. Each is exclusive,
	// has limit 1 and does not set Enqueue.
	//
	// If [Backend.Acquire] would refuse any of them, AcquireAll leaves nothing behind
	// and returns the error for one such request. A [*HeldError] must have its Key set.
	//
	// Like Acquire, it is idempotent per owner: an existing grant is returned and
	// renewed for at least its TTL. A refusal leaves existing grants unchanged.
	// AcquireAll need not serve the keys' queues.
	//
	// If these particular keys cannot be granted in one step, it has no effect and
	// returns an error that matches [errors.ErrUnsupported]. Package dlm then acquires
	// them one by one.
	AcquireAll(ctx context.Context, reqs []Request) ([]Lease, error)
}

// Detacher is implemented by backends with [Properties.SessionLeases] that can let a grant
// outlive its session. dlm.Takeover needs it on such a backend.
type Detacher interface {
	// Detach makes a grant of this backend last for ttl from now, even if the backend closes.
	// [Inspector] then reports that TTL. The grant keeps its token and can be released. A
	// later Extend may fail, and must not tie the grant to a session again.
	//
	// Detach is idempotent. If the owner has no grant, it returns a [*LostError].
	Detach(ctx context.Context, key, owner string, ttl time.Duration) error
}

// Severity is the importance of a [Finding].
type Severity uint8

const (
	// SeverityOK means that the check passed.
	SeverityOK Severity = iota
	// SeverityUnknown means that the check could not be completed.
	SeverityUnknown
	// SeverityWarning means that locks work, but with weaker guarantees.
	SeverityWarning
	// SeverityCritical means that locks do not work, or can be lost in normal operation.
	SeverityCritical
)

// String returns "ok", "unknown", "warning" or "critical".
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

// Finding is the result of one check of a store.
type Finding struct {
	// Check is the stable name of the check, in one or two words.
	Check    string
	Severity Severity
	// Server names the server that was checked, or is empty.
	Server string
	// Detail says what was found, in one sentence.
	Detail string
	// Fix says what to change, or is empty.
	Fix string
}

// Checker is implemented by backends that can check their store's configuration.
type Checker interface {
	// Check examines the store and makes no lasting changes. It reports an unreachable
	// store as a finding. It returns an error only if it cannot run, for example because
	// ctx has ended.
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
