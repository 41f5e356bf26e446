package pglock

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/internal/backend/probe"
	"github.com/go-dlm/dlm/internal/backend/task"
)

func TestPingIsGivenUpOnlyIfANewSocketIsFaster(t *testing.T) {
	const ping = 3 * time.Second
	for name, c := range map[string]struct {
		probe    time.Duration
		probeErr error
		dead     bool
	}{
		"the server is fast":            {time.Millisecond, nil, true},
		"the server is as slow":         {ping, nil, false},
		"the server refuses the socket": {time.Millisecond, errBroken, false},
	} {
		synctest.Test(t, func(t *testing.T) {
			tasks := task.NewGroup()
			defer tasks.Wait()
			s := &connSource{prober: probe.New(tasks, func(context.Context) error {
				time.Sleep(c.probe)
				return c.probeErr
			})}
			ctx, cancel := s.untilDead(t.Context(), maxPingWait)
			defer cancel()
			time.Sleep(ping)
			if dead := errors.Is(context.Cause(ctx), errDeadConn); dead != c.dead {
				t.Errorf("%s: dead is %v", name, dead)
			}
		})
	}
}
