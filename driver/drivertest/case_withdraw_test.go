package drivertest

import (
	"context"
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// The backend renews one entry at a time, so some deadlines fall between two entries.
func TestDeadlineWithinARenewalBatch(t *testing.T) {
	cases := Cases()
	c := cases[slices.IndexFunc(cases, func(c Case) bool { return c.Name == "Backend/CallsEndWithTheirContexts" })]
	for _, tc := range []struct {
		name     string
		reported error // for the last entry, if it fails
		pass     bool
	}{
		{"correct", context.DeadlineExceeded, true},
		{"failure is not reported", nil, false},
		{"cause is not reported", errors.New("failed"), false},
	} {
		wrap := func(b driver.Backend) driver.Backend {
			return Intercept(b, Hooks{Extend: func(ctx context.Context, batch []driver.Renewal) {
				for one := range slices.Chunk(batch, 1) {
					b.Extend(ctx, one)
					time.Sleep(time.Millisecond)
				}
				if last := &batch[len(batch)-1]; last.Err != nil {
					last.Err = tc.reported
				}
			}})
		}
		t.Run(tc.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				if err := c.check(newEnv(t, overMemory(t, wrap))); (err == nil) != tc.pass {
					t.Errorf("got %v, want pass = %v", err, tc.pass)
				}
			})
		})
	}
}
