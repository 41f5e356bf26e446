package failure

import (
	"errors"
	"net"
	"slices"

	"github.com/go-dlm/dlm"
)

// Each linked backend registers its checks, so that this package imports no backend.
var storeFaults, busyChecks []func(error) bool

// RegisterStoreFault adds a check to [IsStoreFault]. Call it from an init function.
func RegisterStoreFault(is func(error) bool) { storeFaults = append(storeFaults, is) }

// RegisterBusy adds a check to [IsBusy]. Call it from an init function.
func RegisterBusy(is func(error) bool) { busyChecks = append(busyChecks, is) }

// IsStoreFault reports whether err is about the state of the store and not about the
// user's input, even if it matches [dlm.ErrInvalid].
func IsStoreFault(err error) bool {
	return slices.ContainsFunc(storeFaults, func(is func(error) bool) bool { return is(err) })
}

// IsBusy reports whether err is the refusal of a store that works but is overloaded.
func IsBusy(err error) bool {
	return slices.ContainsFunc(busyChecks, func(is func(error) bool) bool { return is(err) })
}

// IsTimeout reports whether err is a network timeout or an exceeded deadline.
func IsTimeout(err error) bool {
	timeout, ok := errors.AsType[net.Error](err)
	return ok && timeout.Timeout()
}

// Classify returns the kind of a library error.
func Classify(err error) Kind {
	switch {
	case errors.Is(err, dlm.ErrHeld):
		return Held
	case errors.Is(err, errors.ErrUnsupported), errors.As(err, new(*dlm.LimitError)):
		return Usage
	case errors.Is(err, dlm.ErrInvalid) && !errors.Is(err, dlm.ErrNotApplied) && !IsStoreFault(err):
		// With ErrNotApplied, the error is about the state of the store.
		return Usage
	case errors.Is(err, dlm.ErrLost):
		return Lost
	}
	return Unavailable
}
