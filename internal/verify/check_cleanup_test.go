package verify

import (
	"context"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/memlock"
)

// ignoredRelease confirms releases but leaves the locks to expire while ignore is true.
type ignoredRelease struct {
	*memlock.Backend
	ignore func() bool
}

func (b ignoredRelease) Release(ctx context.Context, lease driver.Lease) error {
	if b.ignore() {
		return nil
	}
	return b.Backend.Release(ctx, lease)
}

func TestIgnoredReleases(t *testing.T) {
	for _, tc := range []struct {
		name    string
		ignored time.Duration
		want    Status
	}{
		{"all", time.Hour, Fail},
		{"a few, as in a failover", 3 * time.Second, Pass},
	} {
		t.Run(tc.name, func(t *testing.T) {
			var history History
			synctest.Test(t, func(t *testing.T) {
				store, start := memlock.NewStore(), time.Now()
				run, err := Start(t.Context(), Config{TTL: simulatedTTL, Open: func(context.Context, Target) (Client, error) {
					backend, err := memlock.New(store, nil)
					if err != nil {
						return nil, err
					}
					return NewClient(ignoredRelease{backend, func() bool { return time.Since(start) < tc.ignored }})
				}})
				must(t, err)
				time.Sleep(30 * time.Second)
				history = run.Finish(t.Context())
			})
			r := Check(history)
			if r.Status(CheckLeftovers) != tc.want || strings.Contains(r.String(), "after a confirmed release") != (tc.want == Fail) {
				t.Errorf("want %s from %s:\n%s", tc.want, CheckLeftovers, r)
			}
		})
	}
}
