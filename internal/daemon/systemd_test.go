package daemon

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"testing"
	"testing/synctest"
	"time"
)

func TestServiceReports(t *testing.T) {
	const stopping = "1m1s STOPPING=1\nSTATUS=draining"
	for name, c := range map[string]struct {
		from, until time.Duration // when the node is ready
		want        []string
	}{
		"ready after an election": {time.Second, time.Hour, []string{"1s READY=1\nSTATUS=serving", stopping}},
		"never ready":             {time.Hour, time.Hour, []string{"5s READY=1\nSTATUS=not ready: no leader MAINPID=1", stopping}},
		"a quorum for a while": {18 * time.Second, 28 * time.Second, []string{
			"5s READY=1\nSTATUS=not ready: no leader MAINPID=1", "20s STATUS=serving", "30s STATUS=not ready: no leader MAINPID=1", stopping,
		}},
	} {
		synctest.Test(t, func(t *testing.T) {
			ctx, cancel := context.WithTimeout(t.Context(), 61*time.Second)
			defer cancel()
			var got []string
			start := time.Now()
			serviceReporter{
				grace: memberStartupGrace, serving: "serving",
				send: func(state string) { got = append(got, fmt.Sprint(time.Since(start), " ", state)) },
				probe: func(context.Context) error {
					if age := time.Since(start); age < c.from || age >= c.until {
						return errors.New("no leader\nMAINPID=1")
					}
					return nil
				},
			}.run(ctx)
			if !slices.Equal(got, c.want) {
				t.Errorf("%s: got %q, want %q", name, got, c.want)
			}
		})
	}
}
