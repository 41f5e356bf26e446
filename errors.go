package dlm

import (
	"errors"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Errors to match with [errors.Is]. A feature that the store lacks gives
// [errors.ErrUnsupported]. A call whose context ended matches [context.Canceled]
// or [context.DeadlineExceeded].
var (
	// ErrHeld reports that the key is held or that others are waiting for it.
	// TryLock returns it at once. AcquireLock returns it with the context's error
	// if the context ends during the wait. A [*LockConflictError] has the details.
	ErrHeld = driver.ErrHeld
	// ErrLost reports that a lock ended without being released. A [*LostError]
	// has the reason.
	ErrLost = driver.ErrLost
	// ErrReleased reports that the caller has already released the lock.
	ErrReleased = driver.ErrReleased
	// ErrIndeterminate reports that the store did not respond, so the request may
	// or may not have taken effect. A failed acquisition or release may leave the
	// key held until the lease expires. Release can be called again.
	ErrIndeterminate = driver.ErrIndeterminate
	// ErrClosed reports that the manager has been closed.
	ErrClosed = driver.ErrClosed
	// ErrNotApplied reports that a request failed and had no effect on the store.
	// To learn whether a function ran under a lock, use [OutcomeOf].
	ErrNotApplied = driver.ErrNotApplied
	// ErrInvalid reports an invalid argument or option, which the message names.
	// The call had no effect on the store.
	ErrInvalid = driver.ErrInvalid
	// ErrDeadlock reports that waiting would have closed a wait-for cycle between
	// owners; see [WithOwner]. The request has left the queue, and its owner's
	// other locks stay held. Only calls that have an owner and wait can get it. A
	// [*DeadlockError] describes the cycle.
	ErrDeadlock = driver.ErrDeadlock
)

// Error types shared with package driver.
type (
	// LostError describes a lost lock. It matches [ErrLost].
	LostError = driver.LostError
	// LostReason says why a lock was lost.
	LostReason = driver.LostReason
	// RefusedError reports that the store refused the client's credentials or
	// permissions, or is not set up for locks. It matches [ErrInvalid], but a later
	// call on the same manager can succeed.
	RefusedError = driver.RefusedError
	// LimitError reports that a key is in use with a different limit. It matches
	// [ErrInvalid].
	LimitError = driver.LimitError
	// DeadlockError describes a wait-for cycle. It matches [ErrDeadlock].
	DeadlockError = driver.DeadlockError
	// DeadlockWait is one waiting request in a cycle. Its Owner field is the
	// request's lock value (see [Lock.Value]).
	DeadlockWait = driver.DeadlockWait
)

// The reasons in a [LostError].
const (
	ReasonExpired = driver.ReasonExpired // the deadline passed without a renewal
	ReasonGone    = driver.ReasonGone    // the store no longer has the lock, and the key is free
	ReasonTaken   = driver.ReasonTaken   // the key has another holder
	ReasonSession = driver.ReasonSession // the store ended the lock's session
	ReasonMaxHold = driver.ReasonMaxHold // the lock reached its MaxHold
	ReasonClosed  = driver.ReasonClosed  // the manager was closed
)

// LockConflictError describes why a key could not be acquired. It matches [ErrHeld].
type LockConflictError struct {
	Key string
	// Holder is the [Lock.Value] of one current holder. It is empty if the key was
	// free but others were waiting, and may be empty for a semaphore.
	Holder string
	// Remaining is how long that holder's lease had left when the store
	// responded, or zero if unknown.
	Remaining time.Duration
	// Position is the caller's last position in the queue, starting at 1. It is 0
	// if the caller was not queued.
	Position int
	// Reason explains a refusal without a known holder, such as a pause after a
	// failover. It is usually empty.
	Reason string
}

func (e *LockConflictError) Error() string {
	switch {
	case e.Reason != "":
		return fmt.Sprintf("%v: %s", ErrHeld, e.Reason)
	case e.Holder == "" && e.Position == 0:
		return fmt.Sprintf("%v: others are waiting", ErrHeld)
	case e.Position == 0:
		return fmt.Sprintf("%v: %s", ErrHeld, e.Holder)
	case e.Holder == "":
		return fmt.Sprintf("%v: waiting at position %d", ErrHeld, e.Position)
	}
	return fmt.Sprintf("%v: %s, waiting at position %d", ErrHeld, e.Holder, e.Position)
}

// Unwrap returns [ErrHeld].
func (e *LockConflictError) Unwrap() error { return ErrHeld }

// UpgradeError reports that an owner (see [WithOwner]) requested an exclusive lock
// on a key that it holds shared, and so would wait for itself. It must release the
// shared lock first; another writer may get the key in between. UpgradeError
// matches [ErrInvalid].
type UpgradeError struct {
	Key string
	// Token is the shared lock's token.
	Token int64
}

func (e *UpgradeError) Error() string {
	return fmt.Sprintf("%v: the owner holds %q shared (token %d), and would wait for itself to have it exclusively",
		ErrInvalid, e.Key, e.Token)
}

// Unwrap returns [ErrInvalid].
func (e *UpgradeError) Unwrap() error { return ErrInvalid }

// Error is the error type of the methods of [Manager] and [Lock]. It adds the
// operation, the key and the backend to the underlying error.
type Error struct {
	// Op is "acquire", "try", "extend", "release", "downgrade", "get", "list",
	// "force", "close" or "check".
	Op string
	// Key is the key of the call, or empty.
	Key string
	// Backend is the name of the backend.
	Backend string
	// Err is the underlying error.
	Err error
}

func (e *Error) Error() string {
	if e.Key == "" {
		return fmt.Sprintf("%s on %s: %v", e.Op, e.Backend, e.Err)
	}
	return fmt.Sprintf("%s %q on %s: %v", e.Op, e.Key, e.Backend, e.Err)
}

// Unwrap returns the underlying error.
func (e *Error) Unwrap() error { return e.Err }

// invalidf returns an error that matches ErrInvalid.
func invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: "+format, append([]any{ErrInvalid}, args...)...)
}

// permanent reports whether retrying a request cannot help.
func permanent(err error) bool {
	return storeerr.Rejected(err) || errors.Is(err, ErrClosed)
}

// passingRefusal reports whether the store refused a request for a cause that can
// end while the program runs, such as stale credentials.
func passingRefusal(err error) bool {
	_, ok := errors.AsType[*driver.RefusedError](err)
	return ok && !errors.Is(err, ErrClosed)
}

// unrecoverable reports whether long-running work must give up after err.
func unrecoverable(err error) bool { return permanent(err) && !passingRefusal(err) }

// conflict turns a backend's refusal into the error that users see.
func conflict(key string, held *driver.HeldError) *LockConflictError {
	return &LockConflictError{Key: key, Holder: held.Holder, Remaining: max(held.Remaining, 0), Position: held.Position, Reason: held.Reason}
}

// unsupported returns an error that matches errors.ErrUnsupported.
func unsupported(format string, args ...any) error {
	return fmt.Errorf("dlm: "+format+": %w", append(args, errors.ErrUnsupported)...)
}
