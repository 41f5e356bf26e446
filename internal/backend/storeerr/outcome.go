package storeerr

import (
	"errors"

	"github.com/go-dlm/dlm/driver"
)

// These functions are the rule of "Unknown outcomes" in package driver. The manager, the
// backends and the daemon must all agree on it: whoever takes an applied request for one
// without effect leaves a grant behind.
//
// [driver.ErrClosed] alone promises nothing, because Close also interrupts requests that
// have been sent.

// Rejected reports whether a request had no effect, and a retry would fail too.
func Rejected(err error) bool {
	return errors.Is(err, driver.ErrInvalid) || errors.Is(err, errors.ErrUnsupported) || errors.Is(err, driver.ErrDeadlock)
}

// HadNoEffect reports whether err guarantees that a request left nothing in the store.
func HadNoEffect(err error) bool { return errors.Is(err, driver.ErrNotApplied) || Rejected(err) }

// InDoubt reports whether the outcome of a request is unknown. A key that is held and a
// grant that is lost are responses of the store, so their outcome is known.
func InDoubt(err error) bool {
	return err != nil && !HadNoEffect(err) && !errors.Is(err, driver.ErrHeld) && !errors.Is(err, driver.ErrLost)
}
