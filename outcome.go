package dlm

import (
	"context"
	"errors"
	"fmt"
)

// Outcome says whether a function that was to run under a lock did run. See [OutcomeOf].
type Outcome int

const (
	// OutcomeNotRun means that the function was not called, so a retry repeats no work.
	OutcomeNotRun Outcome = iota
	// OutcomeRan means that the function ran, and the lock was held until it returned.
	// An error is the function's own, or comes from the release.
	OutcomeRan
	// OutcomeRanUnprotected means that the function ran, but the lock was lost before the
	// call had ended it. Another holder may have worked at the same time, or, with
	// [Takeover], may run the tick again.
	OutcomeRanUnprotected
)

// String returns "not run", "ran" or "ran unprotected".
func (o Outcome) String() string {
	switch o {
	case OutcomeNotRun:
		return "not run"
	case OutcomeRan:
		return "ran"
	case OutcomeRanUnprotected:
		return "ran unprotected"
	}
	return fmt.Sprintf("Outcome(%d)", int(o))
}

// OutcomeOf reports whether the function passed to [WithDistributedLock],
// [WithDistributedLockOptions], [Once.Do], [Takeover.Do] or [LeaderElection.Lead] ran.
// err is the result of one such call, and may have been wrapped. Nil gives [OutcomeRan].
//
// Use it to decide on a retry. [errors.Is] cannot do that, because it also sees the
// function's own error: a function that fails on another lock returns [ErrHeld] too.
// If such calls are nested, OutcomeOf describes the outermost.
func OutcomeOf(err error) Outcome {
	if err == nil {
		return OutcomeRan
	}
	if result, ok := errors.AsType[*outcomeError](err); ok {
		return result.outcome
	}
	return OutcomeNotRun
}

// outcomeError is like the result of errors.Join, with an outcome.
type outcomeError struct {
	outcome Outcome
	errs    []error // none is nil
}

func (e *outcomeError) Error() string { return errors.Join(e.errs...).Error() }

func (e *outcomeError) Unwrap() []error { return e.errs }

// notRun returns the result of a call that failed with err before its function.
func notRun(err error) error {
	if OutcomeOf(err) == OutcomeNotRun {
		return err
	}
	// err includes the result of another call, which was the cause of a canceled context.
	return &outcomeError{outcome: OutcomeNotRun, errs: []error{err}}
}

// afterRun returns the result of a call whose function returned fnErr. endErr comes from
// ending the hold.
func afterRun(fnErr, endErr error) error {
	if fnErr == nil && endErr == nil {
		return nil
	}
	result := &outcomeError{outcome: OutcomeRan}
	if fnErr != nil {
		result.errs = append(result.errs, fnErr)
	}
	if endErr != nil {
		result.errs = append(result.errs, &endError{endErr})
	}
	if errors.Is(endErr, ErrLost) {
		result.outcome = OutcomeRanUnprotected
	}
	return result
}

// endError is a failure to end a hold after its function ran. It matches what its cause
// matches, except the errors by which callers recognize a call that did nothing. It has
// no Unwrap, because errors.Is would find those through it.
type endError struct{ cause error }

func (e *endError) Error() string {
	if errors.Is(e.cause, ErrLost) {
		return e.cause.Error()
	}
	return "dlm: the function ran, but ending its lock failed: " + e.cause.Error()
}

func (e *endError) Is(target error) bool {
	switch target {
	case ErrNotApplied, ErrInvalid, ErrHeld, context.DeadlineExceeded:
		return false
	}
	return errors.Is(e.cause, target)
}

func (e *endError) As(target any) bool { return errors.As(e.cause, target) }
