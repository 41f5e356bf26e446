// Package keeper lets later steps use a lock that a background process holds.
//
// That process, the keeper, serves a Unix socket. A [Client] can have the lock renewed or
// released. It can also attach to the lock, to run a command under it: the keeper then
// reports each new deadline, and does not release the lock while the command runs.
//
// Requests and reports are lines of JSON.
package keeper

import (
	"errors"
	"time"

	"github.com/go-dlm/dlm"
)

// request is what a client sends. Each gets one report with Reply set.
type request string

const (
	requestRenew   request = "renew"
	requestAttach  request = "attach" // also renews
	requestRelease request = "release"
)

// report is what the keeper sends.
type report struct {
	Reply bool `json:"reply,omitempty"`
	// Deadline is the lock's deadline, counted from when the keeper accepted the connection.
	// The client counts from before it connected, so no delay can make its deadline too late.
	Deadline time.Duration `json:"deadline,omitempty"`
	// Stop asks an attached client to stop its command, and says why.
	Stop string `json:"stop,omitempty"`
	// Lost or Ended says why the client can no longer rely on the lock.
	Lost  *loss  `json:"lost,omitempty"`
	Ended string `json:"ended,omitempty"`
	// Unreleased is the error of a release that the store did not confirm.
	Unreleased string `json:"unreleased,omitempty"`
}

// loss has the fields of a [dlm.LostError].
type loss struct {
	Key    string         `json:"key"`
	Token  int64          `json:"token"`
	Reason dlm.LostReason `json:"reason"`
}

// endedBy returns the report for a lock that err has ended.
func endedBy(err error) report {
	if lost, ok := errors.AsType[*dlm.LostError](err); ok {
		return report{Lost: &loss{lost.Key, lost.Token, lost.Reason}}
	}
	return report{Ended: err.Error()}
}

// err reverses endedBy. It returns nil if the lock has not ended.
func (r report) err() error {
	switch {
	case r.Lost != nil:
		return &dlm.LostError{Key: r.Lost.Key, Token: r.Lost.Token, Reason: r.Lost.Reason}
	case r.Ended != "":
		return EndedError(r.Ended)
	}
	return nil
}

// EndedError says why the keeper no longer keeps a lock. It matches [dlm.ErrLost].
type EndedError string

func (e EndedError) Error() string { return string(e) }

// Is reports whether target is [dlm.ErrLost].
func (EndedError) Is(target error) bool { return target == dlm.ErrLost }
