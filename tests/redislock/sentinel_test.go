package redislock_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

func failover(s *servers.Sentinels) func(dialer) redis.UniversalClient {
	return func(dial dialer) redis.UniversalClient {
		return redis.NewFailoverClient(&redis.FailoverOptions{
			MasterName: s.MasterName, SentinelAddrs: s.Addrs(), Dialer: dial,
		})
	}
}

// startStableSentinel starts sentinels that do not take a stall for a failure.
func startStableSentinel(t *testing.T) *servers.Sentinels {
	return servers.StartSentinel(t, &servers.SentinelConfig{DefaultTimeouts: true})
}

// An acknowledged lock survives a failover, and renewals follow the primary although
// the application blocks the client's pool.
func TestSentinelKeepsLock(t *testing.T) {
	t.Parallel()
	s := startStableSentinel(t)
	c := redis.NewFailoverClient(&redis.FailoverOptions{MasterName: s.MasterName, SentinelAddrs: s.Addrs(), PoolSize: smallPool})
	defer c.Close()
	old := s.Primary()
	acknowledged := backend(t, c, redislock.Options{Replicas: 1, ReplicaTimeout: ackTimeout})
	lease := mustAcquire(t, acknowledged, request("k", "a", 10*time.Minute))
	b := backend(t, c, redislock.Options{})
	must(t, renew(t.Context(), b, lease))
	primary := s.Failover()
	old.Kill()
	blockPool(t, c, primary, "list")
	eventually(t, "the lock is renewed", func() bool { return renew(t.Context(), b, lease) == nil })
	if _, err := try(t, backend(t, client(t, primary), redislock.Options{}), "k", "b"); !errors.Is(err, driver.ErrHeld) {
		t.Errorf("after the failover: %v", err)
	}
}

// A client that is told to use replicas must not take their word for it.
func TestSentinelReplicaOnly(t *testing.T) {
	t.Parallel()
	s := startStableSentinel(t)
	client := redis.NewFailoverClient(&redis.FailoverOptions{
		MasterName: s.MasterName, SentinelAddrs: s.Addrs(), ReplicaOnly: true,
	})
	defer client.Close()
	m, err := redislock.NewLockManager(client, &dlm.LockConfig{MaxRetries: 1}, nil)
	if err != nil {
		t.Fatal(err)
	}
	defer m.Close(t.Context())
	_, err = m.AcquireLock(t.Context(), "k", time.Minute)
	wantProblem(t, err, redislock.ProblemReplica)
}

func wantProblem(t testing.TB, err error, want redislock.Problem) {
	t.Helper()
	if e, ok := errors.AsType[*redislock.ServerError](err); !ok || e.Problem != want {
		t.Errorf("error is %v, want the problem %q", err, want)
	}
}

// A replica refuses to say anything, even what it could say without writing: it
// may know less than its primary.
func TestDemoted(t *testing.T) {
	t.Parallel()
	p := startPair(t)
	c := client(t, p.primary)
	b := backend(t, c, redislock.Options{})
	lease, err := try(t, b, "held", "o")
	if err != nil {
		t.Fatal(err)
	}
	inStep(t, p.primary, 1)
	p.replica.MustDo("REPLICAOF", "NO", "ONE")
	p.primary.MustDo("REPLICAOF", "127.0.0.1", fmt.Sprint(p.replica.Port()))

	_, free := try(t, b, "k", "o")
	_, held := try(t, b, "held", "p")
	batch := []driver.Renewal{{Lease: lease}, {Lease: driver.Lease{Key: "k", Owner: "o", Token: 1, TTL: time.Minute}}}
	for i := range batch {
		b.Extend(t.Context(), batch[i:i+1])
		// The next call gets a new connection, perhaps to somebody else.
		if n := c.PoolStats().PipelineStats.TotalConns; n != 0 {
			t.Errorf("%d connections are kept", n)
		}
	}
	_, forced := b.ForceRelease(t.Context(), "k", 0)
	for what, err := range map[string]error{
		"a free key": free, "a held key": held,
		"renewal":                      batch[0].Err,
		"renewal of nothing":           batch[1].Err,
		"release":                      b.Release(t.Context(), lease),
		"release of nothing":           b.Release(t.Context(), driver.Lease{Key: "k", Owner: "o", Token: 1}),
		"release of another's":         b.Release(t.Context(), driver.Lease{Key: "held", Owner: "p", Token: 1}),
		"withdrawal of nothing":        b.Release(t.Context(), driver.Lease{Key: "k", Owner: "o"}),
		"withdrawal beside a holder":   b.Release(t.Context(), driver.Lease{Key: "held", Owner: "p"}),
		"forced release of a free key": forced,
	} {
		if e, ok := errors.AsType[*redislock.ServerError](err); !ok || e.Problem != redislock.ProblemReplica || !errors.Is(err, driver.ErrNotApplied) {
			t.Errorf("%s: %v", what, err)
		}
	}
	p.primary.MustDo("REPLICAOF", "NO", "ONE")
	if err := b.Release(t.Context(), lease); err != nil {
		t.Error(err)
	}
	grant(t, b, "k")
}
