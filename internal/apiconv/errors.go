package apiconv

import (
	"errors"
	"fmt"
	"math"
	"net"
	"slices"
	"strconv"
	"time"

	"connectrpc.com/connect"
	"google.golang.org/protobuf/types/known/durationpb"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
)

// Errors of the daemon itself, as opposed to its store.
var (
	ErrUnauthenticated  = errors.New("not authenticated")
	ErrPermissionDenied = errors.New("permission denied")
	ErrRateLimited      = errors.New("rate limited")
	ErrQuotaExceeded    = errors.New("quota exceeded")
	ErrGrantsPaused     = errors.New("grants paused")
	ErrUnavailable      = errors.New("node unavailable")
)

// errorClass relates the representations of one kind of error.
type errorClass struct {
	sentinel error
	reason   dlmv1.Reason
	code     connect.Code
	// refusal errors are also a driver.RefusedError, so that a new call fails at once.
	refusal bool
}

// classes is ordered from specific to general.
var classes = []errorClass{
	{ErrUnauthenticated, dlmv1.Reason_REASON_UNAUTHENTICATED, connect.CodeUnauthenticated, true},
	{ErrPermissionDenied, dlmv1.Reason_REASON_PERMISSION_DENIED, connect.CodePermissionDenied, true},
	{ErrQuotaExceeded, dlmv1.Reason_REASON_QUOTA_EXCEEDED, connect.CodeResourceExhausted, true},
	{ErrRateLimited, dlmv1.Reason_REASON_RATE_LIMITED, connect.CodeResourceExhausted, false},
	{ErrGrantsPaused, dlmv1.Reason_REASON_GRANTS_PAUSED, connect.CodeUnavailable, false},
	{driver.ErrHeld, dlmv1.Reason_REASON_HELD, connect.CodeAborted, false},
	{driver.ErrLost, dlmv1.Reason_REASON_LOST, connect.CodeFailedPrecondition, false},
	{driver.ErrDeadlock, dlmv1.Reason_REASON_DEADLOCK, connect.CodeAborted, false},
	{errors.ErrUnsupported, dlmv1.Reason_REASON_UNSUPPORTED, connect.CodeUnimplemented, false},
	{driver.ErrInvalid, dlmv1.Reason_REASON_INVALID, connect.CodeInvalidArgument, false},
}

// unavailable is the class of all other errors.
var unavailable = errorClass{ErrUnavailable, dlmv1.Reason_REASON_UNAVAILABLE, connect.CodeUnavailable, false}

func findClass(match func(errorClass) bool) errorClass {
	if i := slices.IndexFunc(classes, match); i >= 0 {
		return classes[i]
	}
	return unavailable
}

func classOf(reason dlmv1.Reason) errorClass {
	return findClass(func(c errorClass) bool { return c.reason == reason })
}

// Refused reports whether err is a [driver.RefusedError].
func Refused(err error) bool { return errors.As(err, new(*driver.RefusedError)) }

// ReasonOf classifies a non-nil error of a node. A store that refuses the node is
// no fault of the request, and can pass.
func ReasonOf(err error) dlmv1.Reason {
	if Refused(err) {
		return unavailable.reason
	}
	return findClass(func(c errorClass) bool { return errors.Is(err, c.sentinel) }).reason
}

// taggedError matches several errors without repeating their messages.
type taggedError struct {
	message string
	matches []error
}

func (e *taggedError) Error() string   { return e.message }
func (e *taggedError) Unwrap() []error { return e.matches }

// Tag makes err match a sentinel and keeps its message.
func Tag(err, sentinel error) error { return &taggedError{err.Error(), []error{err, sentinel}} }

// NotApplied tags err with driver.ErrNotApplied.
func NotApplied(err error) error { return Tag(err, driver.ErrNotApplied) }

// Refusef returns the error for a request that did not reach the store.
func Refusef(sentinel error, format string, args ...any) error {
	return NotApplied(fmt.Errorf("%w: %s", sentinel, fmt.Sprintf(format, args...)))
}

// busyError is a refusal that says when to return. A manager waits that long before it
// repeats a new acquisition.
type busyError struct {
	error
	retryAfter time.Duration
}

func (e *busyError) Unwrap() error             { return e.error }
func (e *busyError) RetryAfter() time.Duration { return e.retryAfter }

// HandshakeWait is how long a TLS connection waits for its turn before a busy node closes
// it. Its client then still has time to try another node.
const HandshakeWait = 500 * time.Millisecond

// maxRetryAfter bounds the pause that a server can impose.
const maxRetryAfter = time.Minute

// Busy returns the error for a request that an overloaded node did not start. It matches
// ErrRateLimited, which clients of all releases retry on the same connection.
func Busy(cause string, retryAfter time.Duration) error {
	return &busyError{Refusef(ErrRateLimited, "the node is busy: %s; retry after %v", cause, retryAfter), retryAfter}
}

// Invalidf returns an error that matches driver.ErrInvalid.
func Invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", driver.ErrInvalid, fmt.Sprintf(format, args...))
}

// EncodeError converts an error. It returns nil for nil.
func EncodeError(err error) *dlmv1.Error {
	if err == nil {
		return nil
	}
	out := &dlmv1.Error{Reason: ReasonOf(err), Message: text(err.Error()), NotApplied: errors.Is(err, driver.ErrNotApplied)}
	out.StoreUnreachable = errors.As(err, new(*driver.UnreachableError)) || errors.As(err, new(*net.OpError))
	if e, ok := errors.AsType[*busyError](err); ok {
		out.RetryAfter = durationpb.New(e.retryAfter)
	}
	if e, ok := errors.AsType[*driver.RefusedError](err); ok {
		out.Message, out.NotApplied, out.StoreRefused = text("the store refuses the daemon: "+e.Err.Error()), true, true
	} else if e, ok := errors.AsType[*driver.HeldError](err); ok {
		out.Detail = &dlmv1.Error_Held{Held: &dlmv1.Held{
			Key: e.Key, Holder: text(e.Holder), Token: e.Token, Remaining: durationpb.New(e.Remaining),
			Position: Count(e.Position), Ticket: e.Ticket, Reason: text(e.Reason),
		}}
	} else if e, ok := errors.AsType[*driver.LostError](err); ok {
		out.Detail = &dlmv1.Error_Lost{Lost: &dlmv1.Lost{Key: e.Key, Token: e.Token, Reason: string(e.Reason)}}
	} else if e, ok := errors.AsType[*driver.LimitError](err); ok {
		out.Detail = &dlmv1.Error_PermitsMismatch{PermitsMismatch: &dlmv1.PermitsMismatch{
			Key: e.Key, Requested: Count(e.Want), Current: Count(e.Have),
		}}
	} else if e, ok := errors.AsType[*driver.DeadlockError](err); ok {
		out.Detail = &dlmv1.Error_Deadlock{Deadlock: &dlmv1.Deadlock{Cycle: Map(e.Circle, func(w driver.DeadlockWait) *dlmv1.Deadlock_Wait {
			return &dlmv1.Deadlock_Wait{Owner: text(w.Owner), Key: text(w.Key)}
		})}}
	}
	return out
}

// DecodeError is the inverse of EncodeError.
func DecodeError(e *dlmv1.Error) error {
	if e == nil {
		return nil
	}
	if err := decodeDetail(e); err != nil {
		return err
	}
	class := classOf(e.GetReason())
	err := &taggedError{e.GetMessage(), []error{class.sentinel}}
	if class.refusal || e.GetStoreRefused() {
		err.matches = append(err.matches, &driver.RefusedError{Err: errors.New(e.GetMessage())})
	}
	if e.GetNotApplied() {
		err.matches = append(err.matches, driver.ErrNotApplied)
	}
	if e.GetStoreUnreachable() {
		return &driver.UnreachableError{Err: err}
	}
	if wait := e.GetRetryAfter().AsDuration(); wait > 0 {
		return &busyError{err, min(wait, maxRetryAfter)}
	}
	return err
}

func decodeDetail(e *dlmv1.Error) error {
	if d := e.GetHeld(); d != nil {
		return &driver.HeldError{
			Key: d.Key, Holder: d.Holder, Token: d.Token, Remaining: d.Remaining.AsDuration(),
			Position: int(d.Position), Ticket: d.Ticket, Reason: d.Reason,
		}
	}
	if d := e.GetLost(); d != nil {
		return &driver.LostError{Key: d.Key, Token: d.Token, Reason: driver.LostReason(d.Reason)}
	}
	if d := e.GetPermitsMismatch(); d != nil {
		return &driver.LimitError{Key: d.Key, Want: int(d.Requested), Have: int(d.Current)}
	}
	if d := e.GetDeadlock(); d != nil {
		return &driver.DeadlockError{Circle: Map(d.Cycle, func(w *dlmv1.Deadlock_Wait) driver.DeadlockWait {
			return driver.DeadlockWait{Owner: w.GetOwner(), Key: w.GetKey()}
		})}
	}
	return nil
}

// Status returns the RPC status that carries e as its detail.
func Status(e *dlmv1.Error) *connect.Error {
	status := connect.NewError(classOf(e.GetReason()).code, errors.New(e.GetMessage()))
	if detail, err := connect.NewErrorDetail(e); err == nil {
		status.AddDetail(detail)
	}
	if wait := e.GetRetryAfter().AsDuration(); wait > 0 {
		status.Meta().Set("Retry-After", strconv.Itoa(int(math.Ceil(wait.Seconds()))))
	}
	return status
}

// Detail is the inverse of Status. It returns nil for any other error, such as
// one from the network or a proxy.
func Detail(err error) *dlmv1.Error {
	status, ok := errors.AsType[*connect.Error](err)
	if !ok {
		return nil
	}
	for _, detail := range status.Details() {
		value, _ := detail.Value() // nil for an unknown type
		if e, ok := value.(*dlmv1.Error); ok {
			return e
		}
	}
	return nil
}
