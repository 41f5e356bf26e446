// Package failure classifies the ways in which dlm fails. Package main maps each [Kind] to
// an exit code.
package failure

import (
	"fmt"
	"syscall"
)

// Kind is a class of failures that share an exit code.
type Kind uint8

// The kinds of failure.
const (
	Internal      Kind = iota // dlm itself failed
	Usage                     // the arguments are invalid, or the store does not support them
	Unavailable               // the store is unreachable or unusable
	Conflict                  // the lock is held; --conflict-exit-code applies
	Held                      // the lock is held; --conflict-exit-code does not apply, as in a deadlock
	Lost                      // the lock was lost
	MaxHold                   // --max-hold stopped the command
	CannotExecute             // the command exists but cannot be executed
	NotFound                  // the command does not exist
	Interrupted               // dlm received Error.Signal
	CommandFailed             // the command ended with Error.Status
)

// Error is a failure of a known kind.
type Error struct {
	Kind Kind
	// Signal is set for [Interrupted].
	Signal syscall.Signal
	// Status is set for [CommandFailed]. It is the command's status as a shell reports it.
	Status int
	// Err is the message for the user. It is nil if there is nothing more to say.
	Err error
}

// Errorf returns an [*Error] with a message.
func Errorf(kind Kind, format string, args ...any) error {
	return &Error{Kind: kind, Err: fmt.Errorf(format, args...)}
}

// WithMessage returns a copy of e that has another message.
func (e *Error) WithMessage(format string, args ...any) error {
	changed := *e
	changed.Err = fmt.Errorf(format, args...)
	return &changed
}

func (e *Error) Error() string {
	switch {
	case e.Err != nil:
		return e.Err.Error()
	case e.Kind == CommandFailed:
		return fmt.Sprintf("exit code %d", e.Status)
	}
	return fmt.Sprintf("failure of kind %d", e.Kind)
}

func (e *Error) Unwrap() error { return e.Err }
