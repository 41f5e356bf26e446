package driver

import (
	"errors"
	"fmt"
	"strings"
	"time"
)

// Package dlm re-exports these errors. Test for them with [errors.Is]. An operation
// that a backend does not support matches [errors.ErrUnsupported] instead.
var (
	// ErrHeld means that the key is held, or that others wait for it. Acquire wraps it
	// in a [*HeldError].
	ErrHeld = errors.New("dlm: held by another owner")

	// ErrLost means that a grant ended without the caller releasing it: it expired, was
	// removed, or lost its session. Extend and Release wrap it in a [*LostError].
	ErrLost = errors.New("dlm: lock lost")

	// ErrReleased means that the caller has released the lock. Only package dlm returns
	// it.
	ErrReleased = errors.New("dlm: lock released")

	// ErrIndeterminate means that the store did not respond, so the request may or may
	// not have taken effect. Only package dlm returns it; a backend returns the
	// underlying error.
	ErrIndeterminate = errors.New("dlm: outcome unknown")

	// ErrClosed means that the manager or the backend has been closed.
	ErrClosed = errors.New("dlm: closed")

	// ErrNotApplied means that a request failed and had no effect on the store. A
	// backend must return it only if that is certain.
	ErrNotApplied = errors.New("dlm: request not applied")

	// ErrInvalid means that an argument or option is wrong, or that callers disagree on
	// how a key is used. The request had no effect. Retrying does not help, unless the
	// error is a [*RefusedError].
	ErrInvalid = errors.New("dlm: invalid argument")

	// ErrDeadlock means that a request was refused because waiting would deadlock. It
	// leaves no ticket. Acquire wraps it in a [*DeadlockError].
	ErrDeadlock = errors.New("dlm: deadlock")
)

// UnreachableError marks a failure to reach the store. A backend uses it where
// its client library reports that without an error of package net. It does not
// say whether the request had an effect.
type UnreachableError struct{ Err error }

func (e *UnreachableError) Error() string { return e.Err.Error() }

// Unwrap returns the client's error.
func (e *UnreachableError) Unwrap() error { return e.Err }

// RefusedError marks a request that the store, or a proxy in front of it, refused
// for a cause outside the request: credentials, permissions, certificates or the
// store's setup. The request had no effect.
//
// It matches [ErrInvalid], so a new call fails at once. But the cause can pass
// while the program runs, so elections, queued waiters and background releases
// retry. A backend must not cache it.
type RefusedError struct{ Err error }

func (e *RefusedError) Error() string { return ErrInvalid.Error() + ": " + e.Err.Error() }

// Unwrap returns [ErrInvalid] and the cause.
func (e *RefusedError) Unwrap() []error { return []error{ErrInvalid, e.Err} }

// HeldError is returned by Acquire when it cannot grant the key. It matches
// [ErrHeld]. If the request had Enqueue set, the owner now has a ticket. Otherwise
// the request left nothing in the store.
type HeldError struct {
	// Key is the key that was refused. [MultiAcquirer.AcquireAll] must set it; Acquire
	// may leave it empty.
	Key string
	// Holder is the owner of one current grant. It is empty if the key has only waiters,
	// and may be empty for a semaphore if it is costly to look up.
	Holder string
	// Token is that grant's token, or 0.
	Token int64
	// Remaining is the time until the first current grant expires. Zero or less means
	// unknown.
	Remaining time.Duration
	// Position is the caller's place in the queue, 1 being the head, or 0 if
	// the caller is not in it or the backend has no queue. Where
	// [Properties.FairQueue] is false it is a guess.
	Position int
	// Ticket identifies the caller's ticket. Numbers rise in queue order, and an owner's
	// next ticket gets a new one. It may be 0 if the backend never sends EventGrant.
	Ticket int64
	// Reason says why the key is refused although nobody is known to hold it, such
	// as a pause after a failover. It is usually empty.
	Reason string
}

func (e *HeldError) Error() string {
	if e.Reason != "" {
		return fmt.Sprintf("%v: %s", ErrHeld, e.Reason)
	}
	if e.Holder == "" {
		return ErrHeld.Error()
	}
	return fmt.Sprintf("%v: %s (token %d)", ErrHeld, e.Holder, e.Token)
}

// Unwrap returns [ErrHeld].
func (e *HeldError) Unwrap() error { return ErrHeld }

// LostReason says why a grant was lost.
type LostReason string

// The reasons for a loss. A backend returns ReasonGone, ReasonTaken or
// ReasonSession; the others are found by package dlm.
const (
	// ReasonExpired means that the deadline passed without a successful renewal.
	ReasonExpired LostReason = "expired"
	// ReasonGone means that the grant expired in the store or was removed, and nobody
	// else holds the key.
	ReasonGone LostReason = "gone"
	// ReasonTaken means that another owner holds the key.
	ReasonTaken LostReason = "taken"
	// ReasonSession means that the store ended the grant's session.
	ReasonSession LostReason = "session"
	// ReasonMaxHold means that the lock reached its maximum hold time.
	ReasonMaxHold LostReason = "max-hold"
	// ReasonClosed means that the manager was closed while the lock was held.
	ReasonClosed LostReason = "closed"
)

// LostError reports a lost grant. It matches [ErrLost] and its Cause.
type LostError struct {
	Key    string
	Token  int64
	Reason LostReason
	// Cause is the underlying error, such as that of the last renewal, or nil.
	Cause error
}

func (e *LostError) Error() string {
	s := fmt.Sprintf("%v: %q (token %d): %s", ErrLost, e.Key, e.Token, e.Reason)
	if e.Cause != nil {
		s += ": " + e.Cause.Error()
	}
	return s
}

// Unwrap returns [ErrLost] and the cause.
func (e *LostError) Unwrap() []error {
	if e.Cause == nil {
		return []error{ErrLost}
	}
	return []error{ErrLost, e.Cause}
}

// LimitError reports that a key is in use with a different limit. It matches
// [ErrInvalid], and the request had no effect.
type LimitError struct {
	Key string
	// Want is the requested limit, and Have the key's current one.
	Want, Have int
}

func (e *LimitError) Error() string {
	return fmt.Sprintf("%v: limit %d for key %q, which is in use with limit %d", ErrInvalid, e.Want, e.Key, e.Have)
}

// Unwrap returns [ErrInvalid].
func (e *LimitError) Unwrap() error { return ErrInvalid }

// DeadlockError reports a wait-for cycle. It matches [ErrDeadlock] but not [ErrHeld],
// because retrying at once cannot succeed. The caller should release its locks and
// start over.
type DeadlockError struct {
	// Circle lists the requests in the cycle, starting with the refused one. Each waits
	// for the party of the next, and the last for the party of the first. That party
	// holds the key, or is a writer queued ahead of a reader.
	Circle []DeadlockWait
}

// DeadlockWait is one waiting request in a wait-for cycle.
type DeadlockWait struct {
	// Owner is the unique value of the acquisition.
	Owner string
	// Key is what it waits for.
	Key string
}

func (e *DeadlockError) Error() string {
	var b strings.Builder
	b.WriteString(ErrDeadlock.Error())
	for i, w := range e.Circle {
		sep := ", which waits for "
		if i == 0 {
			sep = ": "
		}
		fmt.Fprintf(&b, "%s%s on %q", sep, w.Owner, w.Key)
	}
	if len(e.Circle) > 0 {
		b.WriteString(", which waits for the first")
	}
	return b.String()
}

// Unwrap returns [ErrDeadlock].
func (e *DeadlockError) Unwrap() error { return ErrDeadlock }
