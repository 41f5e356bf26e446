package main

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
)

// The exit codes of dlm itself. They are those of sysexits.h where it has one;
// 79 is the first that it leaves free.
const (
	exitNothing      = 1   // nothing was there to be done
	exitUsage        = 64  // EX_USAGE
	exitStore        = 69  // EX_UNAVAILABLE
	exitInternal     = 70  // EX_SOFTWARE
	exitCannotWrite  = 73  // EX_CANTCREAT
	exitNotAcquired  = 75  // EX_TEMPFAIL
	exitUnfit        = 78  // EX_CONFIG: the store's settings
	exitLost         = 79  // the lock, not the command
	exitViolation    = 80  // found by verify
	exitInconclusive = 81  // a check of verify did not complete
	exitMaxHold      = 124 // as timeout(1) does
	exitCannotRun    = 126 // as shells do
	exitNotFound     = 127 // as shells do
	exitSignal       = 128 // plus the signal's number
)

const exitHelp = `dlm run exits with its command's code. dlm's own codes are:
  1      release --force found nothing to remove
  64     invalid arguments, URL or environment variable
  69     the store, or for history the journal, is unreachable or unusable
  70     internal error
  73     verify cannot write its output
  75     the lock is held (-E selects another code)
  78     doctor found a critical problem
  79     the lock was lost; a running command was stopped
  80     verify found a violation
  81     verify could not complete every check
  124    the command was stopped by --max-hold
  126    the command cannot be executed
  127    the command was not found
  128+n  signal n ended dlm or the command

A command may use the same codes. dlm explains its own failures on standard
error, in a line that starts with "dlm: ".`

// exitError ends the process with a code, after a message if there is one.
type exitError struct {
	code int
	err  error // nil if all has been said
}

func (e *exitError) Error() string {
	if e.err == nil {
		return fmt.Sprintf("exit code %d", e.code)
	}
	return e.err.Error()
}

func (e *exitError) Unwrap() error { return e.err }

func exitWith(code int, format string, args ...any) *exitError {
	return &exitError{code: code, err: fmt.Errorf(format, args...)}
}

// usageError says what is wrong with the command line.
func usageError(format string, args ...any) *exitError { return exitWith(exitUsage, format, args...) }

// exitCodes has the code for each kind of failure whose code is fixed.
var exitCodes = map[failure.Kind]int{
	failure.Internal:      exitInternal,
	failure.Usage:         exitUsage,
	failure.Unavailable:   exitStore,
	failure.Conflict:      exitNotAcquired,
	failure.Held:          exitNotAcquired,
	failure.Lost:          exitLost,
	failure.MaxHold:       exitMaxHold,
	failure.CannotExecute: exitCannotRun,
	failure.NotFound:      exitNotFound,
}

// failureCode is the exit code for a failure.
func failureCode(f *failure.Error) int {
	switch f.Kind {
	case failure.Interrupted:
		return exitSignal + int(f.Signal)
	case failure.CommandFailed:
		return f.Status
	}
	return cmp.Or(exitCodes[f.Kind], exitInternal) // a missing entry must not mean success
}

// exitFor gives a [*failure.Error] its exit code. It returns any other error as it is.
func exitFor(err error) error {
	if f, ok := errors.AsType[*failure.Error](err); ok {
		return &exitError{code: failureCode(f), err: f.Err}
	}
	return err
}

// codeOf is the exit code for an error of the library.
func codeOf(err error) int {
	if sig, ok := errors.AsType[signalError](err); ok {
		return exitSignal + int(sig.sig)
	}
	return exitCodes[failure.Classify(err)]
}

// classify gives an error of the library its exit code.
func classify(err error) error {
	if err == nil || errors.As(err, new(*exitError)) {
		return err
	}
	return exitWith(codeOf(err), "%s", display.PlainError(err))
}
