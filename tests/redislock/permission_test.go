package redislock_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// restricted returns clients of a user who lacks some permissions.
func restricted(t *testing.T, nodes []*servers.Redis, rules ...string) (clients []redis.UniversalClient) {
	for _, s := range nodes {
		c := without(s, rules...)
		t.Cleanup(func() { c.Close() })
		clients = append(clients, c)
	}
	return clients
}

func TestPermissionMissing(t *testing.T) {
	t.Parallel()
	onBothBackends(t, nil, func(t *testing.T, nodes []*servers.Redis) {
		for _, command := range []string{"PEXPIRE", "ZSCORE", "TIME"} {
			_, err := openBackend(t, restricted(t, nodes, "-"+command)).Acquire(t.Context(), request("k", "a", time.Minute))
			wantProblem(t, err, redislock.ProblemPermission)
			wantText(t, err, command)
		}
		if nodes[0].MustDo("EXISTS", "dlm:{k}") != int64(0) {
			t.Error("a record was written")
		}
	})
}

// A script that loses a permission between two writes leaves no grant.
func TestPermissionRevoked(t *testing.T) {
	t.Parallel()
	nodes := servers.StartMasters(t, 1, nil)
	b := openBackend(t, restricted(t, nodes))
	warmUp(t, b)
	nodes[0].MustDo("ACL", "SETUSER", "app", "-pexpire")
	_, err := b.Acquire(t.Context(), request("k", "a", time.Minute))
	wantProblem(t, err, redislock.ProblemPermission)
	if info, err := b.Inspect(t.Context(), "k"); err != nil || len(info.Holders) != 0 {
		t.Errorf("after the failure: %+v, %v", info, err)
	}
}

func renamed(command string) *servers.RedisConfig {
	return &servers.RedisConfig{Args: []string{"--rename-command", command, "hidden"}}
}

func TestPermissionRenamedInfo(t *testing.T) {
	t.Parallel()
	onBothBackends(t, renamed("INFO"), func(t *testing.T, nodes []*servers.Redis) {
		b := openBackend(t, clientsOf(t, nodes, redis.Options{}))
		must(t, b.Release(t.Context(), mustAcquire(t, b, request("k", "a", time.Minute))))
		findings, err := b.Check(t.Context())
		must(t, err)
		expectWorst(t, findings, driver.SeverityWarning)
	})
}

func TestPermissionRenamedScriptCommand(t *testing.T) {
	t.Parallel()
	_, err := try(t, newRig(t, renamed("ZRANK")).backend(redislock.Options{}), "k", "a")
	wantProblem(t, err, redislock.ProblemPermission)
	wantText(t, err, "ZRANK")
}

func TestPermissionWait(t *testing.T) {
	t.Parallel()
	for _, c := range []redis.UniversalClient{
		without(servers.StartRedis(t, nil), "-wait"), client(t, servers.StartRedis(t, renamed("WAIT"))),
	} {
		m := manage(t, c, redislock.Options{Replicas: 1})
		ctx, cancel := context.WithTimeout(t.Context(), patience)
		_, err := m.AcquireLock(ctx, "k", time.Minute)
		cancel()
		if !problem(err, redislock.ProblemPermission, dlm.ErrInvalid) {
			t.Errorf("got %v, want a permanent permission error", err)
		}
		wantText(t, err, "WAIT")
		if info, err := m.GetLock(t.Context(), "k"); err != nil || len(info.Holders) != 0 {
			t.Errorf("after the failure: %+v, %v", info, err)
		}
	}
}

// Without INFO and LASTSAVE a new quorum works at once, and nodes that restart from a
// snapshot still do not vote.
func TestPermissionQuorumWithoutDangerous(t *testing.T) {
	t.Parallel()
	nodes := servers.StartMasters(t, 3, nil)
	b := openBackend(t, restricted(t, nodes, "-@dangerous"))
	mustAcquire(t, b, request("first", "a", time.Minute))
	findings, err := b.Check(t.Context())
	must(t, err)
	expectFinding(t, findings, "quorum", driver.SeverityWarning, "+info")
	for _, s := range nodes[1:] {
		s.MustDo("SAVE")
	}
	mustAcquire(t, b, request("k", "b", time.Minute))
	b.Close()
	for _, s := range nodes[1:] {
		s.Restart()
	}
	rival := openBackend(t, restricted(t, nodes, "-@dangerous"))
	if _, err := rival.Acquire(t.Context(), request("k", "c", time.Minute)); !errors.Is(err, driver.ErrHeld) {
		t.Errorf("after two nodes forgot the lock: %v", err)
	}
}

// A quorum without LASTSAVE grants again once its restarted nodes have waited MaxTTL.
func TestPermissionQuorumRecoversWithoutLastSave(t *testing.T) {
	t.Parallel()
	const ttl = 2 * time.Second
	for _, rule := range []string{"-@dangerous", "-lastsave"} {
		nodes := servers.StartMasters(t, 3, nil)
		for _, key := range []string{"before the restart", "after the restart"} {
			q, err := redislock.NewQuorum(restricted(t, nodes, rule), &redislock.QuorumOptions{MaxTTL: ttl})
			must(t, err)
			servers.Until(t, rule+": a grant "+key, func() bool {
				_, err := q.Acquire(t.Context(), request(key, "a", ttl))
				return err == nil
			})
			q.Close()
			for _, s := range nodes[1:] {
				s.Restart()
			}
		}
	}
}
