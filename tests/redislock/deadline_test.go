package redislock_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// lateTimer is a context whose timer has not fired when its deadline passes.
type lateTimer struct {
	context.Context
	deadline time.Time
}

func (c lateTimer) Deadline() (time.Time, bool) { return c.deadline, true }

// With ContextTimeoutEnabled, go-redis sets the context's deadline on the socket.
func TestSocketTimesOutBeforeContext(t *testing.T) {
	t.Parallel()
	nodes := servers.StartMasters(t, 1, nil)
	b := openBackend(t, clientsOf(t, nodes, redis.Options{ReadTimeout: patience, ContextTimeoutEnabled: true}))
	lease := mustAcquire(t, b, request("k", "a", time.Minute))
	nodes[0].Pause()
	defer nodes[0].Resume()
	for name, call := range callsOn(b, lease) {
		err := call(lateTimer{t.Context(), time.Now().Add(50 * time.Millisecond)})
		if !errors.As(err, new(*driver.UnreachableError)) || !errors.Is(err, context.DeadlineExceeded) {
			t.Errorf("%s: %v, want an unreachable store and context.DeadlineExceeded", name, err)
		}
	}
}
