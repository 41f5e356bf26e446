package redislock_test

import (
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// silenceable is a connection that can drop what the client writes.
type silenceable struct {
	net.Conn
	dropped *atomic.Pointer[context.CancelFunc] // if set, it is called in place of each write
}

func (c silenceable) Write(p []byte) (int, error) {
	if dropped := c.dropped.Load(); dropped != nil {
		(*dropped)()
		return len(p), nil
	}
	return c.Conn.Write(p)
}

// go-redis does not watch a context while it waits for a response, whatever its options are.
// None of these clients times out before the test does.
func TestCancelledCallReturnsWithoutResponse(t *testing.T) {
	t.Parallel()
	s := servers.StartRedis(t, nil)
	for name, opts := range map[string]redis.Options{
		"long timeout":     {ReadTimeout: time.Hour},
		"no timeout":       {ReadTimeout: -1},
		"no deadlines":     {ReadTimeout: -2, WriteTimeout: -2},
		"context timeouts": {ReadTimeout: time.Hour, ContextTimeoutEnabled: true},
		"main pool":        {ReadTimeout: time.Hour, PipelinePoolSize: -1},
	} {
		for op := range callsOn(nil, driver.Lease{}) {
			t.Run(name+"/"+op, func(t *testing.T) {
				var dropped atomic.Pointer[context.CancelFunc]
				opts.Dialer = func(ctx context.Context, network, addr string) (net.Conn, error) {
					conn, err := new(net.Dialer).DialContext(ctx, network, addr)
					return silenceable{conn, &dropped}, err
				}
				b := openBackend(t, clientsOf(t, []*servers.Redis{s}, opts))
				lease := mustAcquire(t, b, request("k", "a", time.Minute))
				ctx, cancel := context.WithCancel(t.Context())
				defer cancel()
				dropped.Store(&cancel)
				result := make(chan error, 1)
				go func() { result <- callsOn(b, lease)[op](ctx) }()
				select {
				case err := <-result:
					if !errors.Is(err, context.Canceled) {
						t.Errorf("got %v, want context.Canceled", err)
					}
				case <-time.After(patience):
					t.Error("the call has not returned")
				}
			})
		}
	}
}
