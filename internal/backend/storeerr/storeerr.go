// Package storeerr builds and classifies the errors that backends return.
package storeerr

import (
	"fmt"

	"github.com/go-dlm/dlm/driver"
)

// Package is the name of a backend's package, which prefixes its errors.
type Package string

// Invalidf returns an error that matches [driver.ErrInvalid].
func (p Package) Invalidf(format string, args ...any) error {
	return fmt.Errorf("%w: %s: %w", driver.ErrInvalid, p, fmt.Errorf(format, args...))
}

// KindMismatch refuses a request whose owner already uses the key differently.
func (p Package) KindMismatch(key string) error {
	return p.Invalidf("owner holds or awaits key %q in another mode or with another limit", key)
}

// Message is the text of a backend's ServerError. The detail and the cause are optional.
func (p Package) Message(problem, detail string, cause error) string {
	text := string(p) + ": " + problem
	if detail != "" {
		text += ": " + detail
	}
	if cause != nil {
		text += ": " + cause.Error()
	}
	return text
}

// Recover turns a panic of a store's client into an error. Defer it in a
// background goroutine, where a panic would end the process.
func (p Package) Recover(err *error) {
	if value := recover(); value != nil {
		*err = fmt.Errorf("%s: the client panicked: %v", p, value)
	}
}

// Invalid marks a failure that had no effect and that a retry would repeat.
func Invalid(err error) error { return fmt.Errorf("%w: %w", driver.ErrInvalid, err) }

// Refused marks a failure that had no effect and lasts until the credentials, the
// permissions or the store's setup change. See [driver.RefusedError].
func Refused(err error) error { return &driver.RefusedError{Err: err} }

// NotApplied marks a failure that had no effect and may be retried. It returns
// nil, and errors that are already marked, unchanged.
func NotApplied(err error) error {
	if err == nil || HadNoEffect(err) {
		return err
	}
	return fmt.Errorf("%w: %w", driver.ErrNotApplied, err)
}

// Lost reports that a lease is gone.
func Lost(lease driver.Lease, reason driver.LostReason) error {
	return &driver.LostError{Key: lease.Key, Token: lease.Token, Reason: reason}
}

// FailAll sets the error of every renewal.
func FailAll(batch []driver.Renewal, err error) {
	for i := range batch {
		batch[i].Err = err
	}
}
