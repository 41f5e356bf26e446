package redislock_test

import (
	"context"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/patterntest"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestPatterns(t *testing.T) {
	t.Parallel()
	s := servers.StartRedis(t, nil)
	patterntest.Run(t, patterntest.Over(func(tb testing.TB) *drivertest.Harness {
		return harness(tb, single(s), redislock.Options{})
	}))
}

func TestPatternsQuorum(t *testing.T) {
	t.Parallel()
	nodes := servers.StartMasters(t, 3, nil)
	patterntest.Run(t, patterntest.Over(func(tb testing.TB) *drivertest.Harness { return quorumHarness(tb, nodes) }))
}

func BenchmarkPatterns(b *testing.B) {
	client := redis.NewClient(&redis.Options{Addr: servers.StartRedis(b, nil).Addr()})
	b.Cleanup(func() { client.Close() })
	patterntest.Bench(b, &patterntest.Config{Open: func(tb testing.TB) func(*dlm.LockConfig) dlm.OptionsManager {
		return func(cfg *dlm.LockConfig) dlm.OptionsManager {
			m, err := redislock.NewLockManager(client, cfg, nil)
			if err != nil {
				tb.Fatal(err)
			}
			tb.Cleanup(func() { m.Close(context.Background()) })
			return m
		}
	}})
}
