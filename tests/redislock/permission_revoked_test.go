package redislock_test

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/rollback"
	"github.com/go-dlm/dlm/tests/servers"
)

// A command is denied after the set-up, so scripts stop halfway. However often a call is
// repeated, as the daemon's clients do, it succeeds only if the lease is stored in full.
func TestRevokedCommandGrantsNothingUnstored(t *testing.T) {
	t.Parallel()
	const long = 10 * time.Minute
	commands := []string{"pexpire", "pttl", "hset", "hget", "hmget", "hdel", "zadd", "zrange", "zcard", "zscore", "time"}
	shapes := map[string]driver.Request{
		"exclusive": {Limit: 1}, "shared": {Limit: 1, Mode: driver.Shared}, "permit": {Limit: 2},
	}
	// Each case prepares a key, and returns a call that asks for the long lease.
	cases := map[string]func(*testing.T, driver.Backend, driver.Request) func(context.Context) error{
		"new key": func(_ *testing.T, b driver.Backend, req driver.Request) func(context.Context) error {
			return acquiring(b, req, long)
		},
		"released key": func(t *testing.T, b driver.Backend, req driver.Request) func(context.Context) error {
			must(t, b.Release(t.Context(), mustAcquire(t, b, req)))
			return acquiring(b, req, long)
		},
		"repeated request": func(t *testing.T, b driver.Backend, req driver.Request) func(context.Context) error {
			mustAcquire(t, b, req)
			return acquiring(b, req, long)
		},
		"renewal": func(t *testing.T, b driver.Backend, req driver.Request) func(context.Context) error {
			lease := mustAcquire(t, b, req)
			lease.TTL = long
			return func(ctx context.Context) error {
				batch := []driver.Renewal{{Lease: lease}}
				b.Extend(ctx, batch)
				return batch[0].Err
			}
		},
	}
	nodes := servers.StartMasters(t, 1, nil)
	admin := clientsOf(t, nodes, redis.Options{})
	b, rival := openBackend(t, restricted(t, nodes)), openBackend(t, admin)
	for _, command := range commands {
		for shape, req := range shapes {
			for name, prepare := range cases {
				req.Key, req.Owner, req.TTL = fmt.Sprint(command, "/", shape, "/", name), "holder", time.Minute
				call := prepare(t, b, req)
				nodes[0].MustDo("ACL", "SETUSER", "app", "-"+command)
				granted := false
				for range 3 {
					granted = call(rollback.Forbid(t.Context())) == nil || granted
				}
				nodes[0].MustDo("ACL", "SETUSER", "app", "+"+command)
				if !granted {
					continue
				}
				if left := admin[0].PTTL(t.Context(), record("dlm:", req.Key)).Val(); left < long-time.Minute {
					t.Errorf("%s: granted for %v, but the record expires in %v", req.Key, long, left)
				}
				info, err := rival.Inspect(t.Context(), req.Key)
				if err != nil || len(info.Holders) != 1 || info.Holders[0].Remaining < long-time.Minute {
					t.Errorf("%s: granted, but another client finds %+v, %v", req.Key, info, err)
				}
			}
		}
	}
}

func acquiring(b driver.Backend, req driver.Request, ttl time.Duration) func(context.Context) error {
	req.TTL = ttl
	return func(ctx context.Context) error {
		_, err := b.Acquire(ctx, req)
		return err
	}
}
