// Package tokenoffset adds [driver.Properties.TokenOffset] to a backend's fencing tokens.
//
// The store never sees the offset. Clients with different offsets therefore exclude each
// other as usual, and each sees all tokens of the store under its own offset.
package tokenoffset

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/driver"
)

const (
	// Max is the largest offset. It leaves room for 7e12 tokens below 2^53.
	Max = 9_000_000_000_000_000

	maxToken = 1<<53 - 1
)

// Offset is the difference between a token that callers see and the store's own. A token
// of 0 means "none" or "all", and is 0 on both sides.
type Offset int64

// Add converts a token of the store to the caller's.
func (o Offset) Add(stored int64) int64 {
	if stored == 0 {
		return 0
	}
	return stored + int64(o)
}

// Remove converts a caller's token to the store's. It fails for a token that no grant has
// under this offset. Such a token must not be sent: if it equals the offset, it would
// become 0 and select every grant.
func (o Offset) Remove(token int64) (stored int64, ok bool) {
	if token <= 0 {
		return token, true
	}
	return token - int64(o), token > int64(o)
}

// storedLease is [Offset.Remove] for a lease. The error is a [*driver.LostError].
func (o Offset) storedLease(lease driver.Lease) (driver.Lease, error) {
	stored, ok := o.Remove(lease.Token)
	if !ok {
		cause := fmt.Errorf("the token is not above token_offset %d, so it was granted under another offset", o)
		return lease, &driver.LostError{Key: lease.Key, Token: lease.Token, Reason: driver.ReasonGone, Cause: cause}
	}
	lease.Token = stored
	return lease, nil
}

// overflows reports whether a token of the store reaches 2^53 with the offset.
func (o Offset) overflows(stored int64) bool { return o.Add(stored) > maxToken }

// addToHolders returns a copy, because a backend may share one result among callers.
func (o Offset) addToHolders(holders []driver.HolderInfo) []driver.HolderInfo {
	holders = slices.Clone(holders)
	for i := range holders {
		holders[i].Token = o.Add(holders[i].Token)
	}
	return holders
}

// addToError converts the token that an error carries. It does not modify the error.
func (o Offset) addToError(err error) error {
	if held, ok := errors.AsType[*driver.HeldError](err); ok {
		shifted := *held
		shifted.Token = o.Add(held.Token)
		return replace(err, held, &shifted)
	}
	if lost, ok := errors.AsType[*driver.LostError](err); ok {
		shifted := *lost
		shifted.Token = o.Add(lost.Token)
		return replace(err, lost, &shifted)
	}
	return err
}

// replace returns err with shifted in place of original, which is err or is wrapped by it.
func replace(err, original, shifted error) error {
	if errors.Is(original, err) { // nothing wraps it
		return shifted
	}
	return &replacedError{strings.Replace(err.Error(), original.Error(), shifted.Error(), 1), shifted, err}
}

// replacedError matches all that the backend's error matches. [errors.As] finds the
// shifted error first.
type replacedError struct {
	message          string
	shifted, backend error
}

func (e *replacedError) Error() string   { return e.message }
func (e *replacedError) Unwrap() []error { return []error{e.shifted, e.backend} }
