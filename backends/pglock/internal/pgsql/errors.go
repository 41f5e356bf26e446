package pgsql

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"unicode"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// Package prefixes the errors of both backends.
const Package storeerr.Package = "pglock"

// StateReadOnly is the SQLSTATE of a write on a read-only server.
const StateReadOnly = "25006"

var (
	// ErrUnexpected reports a malformed result.
	ErrUnexpected = errors.New("pglock: unexpected response from the server")
	// ErrReadOnly reports a read-only server before it has refused a write.
	ErrReadOnly = errors.New("pglock: the server is read-only")
)

// UnsentError marks a failure that happened before the request was sent.
type UnsentError struct{ Err error }

func (e UnsentError) Error() string { return e.Err.Error() }

// Unwrap returns the failure.
func (e UnsentError) Unwrap() error { return e.Err }

// NoResponse is the error of a request whose context ended after it was sent.
func NoResponse(ctx context.Context) error {
	return fmt.Errorf("pglock: no response from the server: %w", ctx.Err())
}

// NotSent is the error of a request that failed while it waited for something.
func NotSent(awaited string, err error) error {
	return fmt.Errorf("%w: pglock: waiting for %s: %w", driver.ErrNotApplied, awaited, err)
}

// Admit refuses a call if its context has ended or the backend is closed.
func Admit(ctx context.Context, tasks *task.Group) error {
	if ctx.Err() == nil && tasks.Stopped() {
		return driver.ErrClosed
	}
	return storeerr.NotApplied(ctx.Err())
}

// State returns the SQLSTATE of a server error from any driver, or "".
func State(err error) string {
	if e, ok := errors.AsType[interface {
		error
		SQLState() string
	}](err); ok {
		return e.SQLState()
	}
	return ""
}

// Message returns the text of an error on one line, without its class and package.
func Message(err error) string {
	s := err.Error()
	for _, prefix := range []string{driver.ErrNotApplied.Error() + ": ", driver.ErrInvalid.Error() + ": ", "pglock: "} {
		s = strings.TrimPrefix(s, prefix)
	}
	return strings.Join(strings.FieldsFunc(s, unicode.IsControl), " ")
}
