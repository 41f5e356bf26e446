package redislock_test

import (
	"context"
	"net"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock"
)

// hungServer is a client hook whose commands ignore their contexts, and fail when it is closed.
type hungServer chan struct{}

func (hungServer) DialHook(next redis.DialHook) redis.DialHook { return next }

func (h hungServer) ProcessHook(redis.ProcessHook) redis.ProcessHook {
	return func(context.Context, redis.Cmder) error { <-h; return redis.ErrClosed }
}

func (h hungServer) ProcessPipelineHook(redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(context.Context, []redis.Cmder) error { <-h; return redis.ErrClosed }
}

func TestCheckEndsWithItsContext(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		noDial := func(context.Context, string, string) (net.Conn, error) { return nil, net.ErrClosed }
		client, hung := redis.NewClient(&redis.Options{Addr: "127.0.0.1:1", Dialer: noDial}), make(hungServer)
		defer client.Close()
		client.AddHook(hung)
		b, err := redislock.New(client, nil)
		if err != nil {
			t.Fatal(err)
		}
		defer b.Close()
		defer close(hung)
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		start := time.Now()
		if findings, err := b.Check(ctx); err != nil || len(findings) != 1 || time.Since(start) != time.Second {
			t.Errorf("Check = %+v, %v after %v; want one finding after 1s", findings, err, time.Since(start))
		}
	})
}
