package link

import (
	"errors"
	"slices"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
	"github.com/go-dlm/dlm/driver"
)

// sentinels survive transmission. Their positions are part of the protocol.
var sentinels = []error{driver.ErrInvalid, state.ErrCapacity, state.ErrRestoring}

// RemoteError is an error from another node: its text and the sentinel it matches.
type RemoteError struct {
	Text     string `json:"text"`
	Sentinel int    `json:"sentinel"` // 0 for none
}

// NewRemoteError prepares err for transmission.
func NewRemoteError(err error) *RemoteError {
	i := slices.IndexFunc(sentinels, func(s error) bool { return errors.Is(err, s) })
	return &RemoteError{Text: err.Error(), Sentinel: i + 1}
}

func (e *RemoteError) Error() string { return e.Text }

// Unwrap returns the sentinel, or nil.
func (e *RemoteError) Unwrap() error {
	if e.Sentinel < 1 || e.Sentinel > len(sentinels) {
		return nil
	}
	return sentinels[e.Sentinel-1]
}

// errorLayout stores an error as a row of optional values that ends at the
// first one present.
func errorLayout(err *error, c *wire.Codec) {
	if variant(err, c, heldLayout) || variant(err, c, lostLayout) ||
		variant(err, c, limitLayout) || variant(err, c, deadlockLayout) {
		return
	}
	if *err != nil {
		var remote error = NewRemoteError(*err)
		err = &remote
	}
	variant(err, c, func(e *RemoteError, c *wire.Codec) {
		wire.String(c, &e.Text)
		wire.Int(c, &e.Sentinel)
	})
}

type errorPointer[T any] interface {
	*T
	error
}

// variant visits *err as an optional *T, and reports whether it is one.
func variant[T any, P errorPointer[T]](err *error, c *wire.Codec, layout func(*T, *wire.Codec)) bool {
	typed, _ := errors.AsType[P](*err)
	value := (*T)(typed)
	wire.Optional(c, &value, layout)
	if value != nil && c.Decoding() {
		*err = P(value)
	}
	return value != nil
}

func heldLayout(e *driver.HeldError, c *wire.Codec) {
	wire.String(c, &e.Key)
	wire.String(c, &e.Holder)
	wire.Int(c, &e.Token)
	wire.Int(c, &e.Remaining)
	wire.Int(c, &e.Position)
	wire.Int(c, &e.Ticket)
}

func lostLayout(e *driver.LostError, c *wire.Codec) {
	wire.String(c, &e.Key)
	wire.Int(c, &e.Token)
	wire.String(c, &e.Reason)
}

func limitLayout(e *driver.LimitError, c *wire.Codec) {
	wire.String(c, &e.Key)
	wire.Int(c, &e.Want)
	wire.Int(c, &e.Have)
}

func deadlockLayout(e *driver.DeadlockError, c *wire.Codec) {
	wire.Slice(c, &e.Circle, func(w *driver.DeadlockWait, c *wire.Codec) {
		wire.String(c, &w.Owner)
		wire.String(c, &w.Key)
	})
}
