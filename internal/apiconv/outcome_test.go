package apiconv_test

import (
	"context"
	"errors"
	"testing"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// The daemon and its client must agree on whether a request was applied.
func TestOutcomeIsTheSameOnBothSides(t *testing.T) {
	for _, c := range []struct {
		err               error
		noEffect, inDoubt bool
	}{
		{nil, false, false},
		{&driver.HeldError{}, false, false},
		{&driver.LostError{}, false, false},
		{context.DeadlineExceeded, false, true},
		{&driver.UnreachableError{Err: errors.New("reset")}, false, true},
		{driver.ErrClosed, false, true},
		{storeerr.NotApplied(driver.ErrClosed), true, false},
		{driver.ErrNotApplied, true, false},
		{&driver.LimitError{}, true, false},
		{&driver.DeadlockError{}, true, false},
		{storeerr.Refused(errors.New("wrong password")), true, false},
		{errors.ErrUnsupported, true, false},
		{apiconv.Busy("queue", 1), true, false},
		{apiconv.Refusef(apiconv.ErrUnauthenticated, "no token"), true, false},
	} {
		for side, err := range map[string]error{"daemon": c.err, "client": apiconv.DecodeError(apiconv.EncodeError(c.err))} {
			if storeerr.HadNoEffect(err) != c.noEffect || storeerr.InDoubt(err) != c.inDoubt {
				t.Errorf("%v at the %s: no effect %t, in doubt %t; want %t and %t",
					c.err, side, storeerr.HadNoEffect(err), storeerr.InDoubt(err), c.noEffect, c.inDoubt)
			}
		}
	}
}
