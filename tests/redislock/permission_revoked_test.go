package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/rollback"
	"github.com/go-dlm/dlm/tests/servers"
)

var (
	scriptCommands = []string{"pexpire", "pttl", "hset", "hget", "hmget", "hdel", "zadd", "zrange", "zrank", "zcard", "zscore", "time"}
	lockShapes     = map[string]driver.Request{
		"exclusive": {Limit: 1}, "shared": {Limit: 1, Mode: driver.Shared}, "permit": {Limit: 2},
	}
)

// A command is denied after the set-up, so scripts stop halfway. However often a call is
// repeated, as the daemon's clients do, it succeeds only if the lease is stored in full.
func TestRevokedCommandGrantsNothingUnstored(t *testing.T) {
	t.Parallel()
	const long = 10 * time.Minute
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
	for _, command := range scriptCommands {
		for shape, req := range lockShapes {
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

// The daemon forbids rollbacks, and its clients withdraw nothing after a refusal. So a script
// that fails must remove the grant or ticket that it has made, and no earlier one.
func TestRevokedCommandLeavesNothingBehind(t *testing.T) {
	t.Parallel()
	nodes := servers.StartMasters(t, 1, nil)
	b := openBackend(t, restricted(t, nodes))
	for _, command := range scriptCommands {
		for shape, req := range lockShapes {
			for _, holders := range [][]string{nil, {"rival"}, {"caller"}} {
				req.Key, req.TTL, req.Enqueue = fmt.Sprint(command, "/", shape, "/", holders), time.Minute, true
				createMark(t, b, req.Key)
				for _, req.Owner = range holders {
					mustAcquire(t, b, req)
				}
				req.Owner, req.TTL = "caller", time.Hour
				allow := revoke(nodes, command)
				_, err := b.Acquire(rollback.Forbid(t.Context()), req)
				allow()
				if errors.Is(err, driver.ErrInvalid) {
					wantOwners(t, b, req.Key, holders...)
				}
				if _, err := b.Acquire(t.Context(), req); err != nil && !errors.Is(err, driver.ErrHeld) {
					t.Errorf("%s: the next call: %v", req.Key, err)
				}
			}
		}
	}
}

// On a single server, concurrent calls share a script.
func TestRevokedExpiryLeavesNoConcurrentGrant(t *testing.T) {
	t.Parallel()
	onBothBackends(t, nil, func(t *testing.T, nodes []*servers.Redis) {
		b := openBackend(t, restricted(t, nodes))
		keys := make([]string, 320) // a backend keeps the records of its first 256 keys
		for i := range keys {
			keys[i] = fmt.Sprint("k", i)
		}
		if len(nodes) > 1 {
			keys = keys[:1]
			_, err := b.Inspect(t.Context(), keys[0]) // the setup needs PEXPIRE
			must(t, err)
		} else {
			for _, key := range keys {
				createMark(t, b, key)
			}
		}
		allow := revoke(nodes, "pexpire")
		var wg sync.WaitGroup
		for _, key := range keys {
			wg.Go(func() {
				if _, err := b.Acquire(rollback.Forbid(t.Context()), request(key, "caller", time.Minute)); !errors.Is(err, driver.ErrInvalid) {
					t.Errorf("%s: %v, want a refusal", key, err)
				}
			})
		}
		wg.Wait()
		allow()
		for _, key := range keys {
			wantOwners(t, b, key)
		}
	})
}

func TestRevokedExpiryLeavesNoneOfSeveralKeys(t *testing.T) {
	t.Parallel()
	nodes := servers.StartMasters(t, 1, nil)
	b := backend(t, restricted(t, nodes)[0], redislock.Options{})
	held, recent, long := request("held", "a", time.Minute), request("recent", "b", 10*time.Second), request("long", "c", time.Hour)
	mustAcquire(t, b, held)
	createMark(t, b, long.Key)
	createMark(t, b, recent.Key) // its record needs no new expiry
	allow := revoke(nodes, "pexpire")
	_, err := b.AcquireAll(rollback.Forbid(t.Context()), []driver.Request{held, recent, long})
	allow()
	wantProblem(t, err, redislock.ProblemPermission)
	wantOwners(t, b, held.Key, held.Owner)
	wantOwners(t, b, recent.Key)
	wantOwners(t, b, long.Key)
}

// A set of holders that has no expiry would be taken for another program's data from then on.
func TestRevokedExpiryKeepsAKeyUsableForReaders(t *testing.T) {
	t.Parallel()
	nodes := servers.StartMasters(t, 1, nil)
	b := backend(t, restricted(t, nodes)[0], redislock.Options{})
	lease := mustAcquire(t, b, request("k", "a", time.Minute))
	allow := revoke(nodes, "pexpire")
	wantProblem(t, b.Downgrade(t.Context(), lease), redislock.ProblemPermission)
	allow()
	must(t, b.Downgrade(t.Context(), lease))
}

func revoke(nodes []*servers.Redis, command string) (allow func()) {
	set := func(rule string) {
		for _, s := range nodes {
			s.MustDo("ACL", "SETUSER", "app", rule)
		}
	}
	set("-" + command)
	return func() { set("+" + command) }
}

// createMark uses a key once. Otherwise a script would fail at its high-water mark, before it grants.
func createMark(t *testing.T, b driver.Backend, key string) {
	t.Helper()
	lease := mustAcquire(t, b, request(key, "first", 20*time.Second))
	must(t, b.Release(t.Context(), lease))
}

// wantOwners checks a key's holders, and that it has no waiters.
func wantOwners(t *testing.T, b driver.Inspector, key string, owners ...string) {
	t.Helper()
	info, err := b.Inspect(t.Context(), key)
	same := slices.EqualFunc(info.Holders, owners, func(h driver.HolderInfo, owner string) bool { return h.Owner == owner })
	if err != nil || !same || len(info.Waiters) > 0 {
		t.Errorf("%s: %+v, %v; want only the holders %q", key, info, err, owners)
	}
}
