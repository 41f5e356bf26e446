package redislock_test

import (
	"context"
	"strings"
	"testing"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	testrig "github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// quorumHarness is the harness of a quorum of servers.
func quorumHarness(tb testing.TB, nodes []*servers.Redis) *drivertest.Harness {
	opts := redislock.QuorumOptions{
		Prefix: newPrefix(), LivenessWindow: drivertest.LivenessWindow(tb, 3*window), NodeTimeout: shortTimeout, MaxTTL: dlm.MaxTTL,
	}
	// A node has half of the unit to respond.
	h := testrig.Harness(tb, 2*unit, func(n *testrig.Network) (driver.Backend, error) {
		var clients []redis.UniversalClient
		for _, node := range nodes {
			client := single(node)(n.Dial)
			tb.Cleanup(func() { client.Close() })
			clients = append(clients, client)
		}
		return redislock.NewQuorum(clients, &opts)
	})
	h.Kill = nil // there are no sessions: a dead client is one that makes no calls
	h.Forget = func(t testing.TB, key string) {
		for _, n := range nodes {
			if _, err := n.Do(context.Background(), "DEL", record(opts.Prefix, keyEscaper.Replace(key))); err != nil {
				t.Fatal(err)
			}
		}
	}
	return h
}

func TestConformanceQuorum(t *testing.T) {
	t.Parallel()
	nodes := servers.StartMasters(t, 3, nil)
	drivertest.Run(t, func(t *testing.T) *drivertest.Harness {
		h := quorumHarness(t, nodes)
		if strings.HasSuffix(t.Name(), "/ExtendAnswersEach") {
			h.Unit *= 2 // a second client must connect to all nodes within one unit
		}
		return h
	})
}

func TestOperationsQuorum(t *testing.T) {
	t.Parallel()
	nodes := servers.StartMasters(t, 3, nil)
	testrig.Operations(t, longtest.Pick[uint64](1, 10), func(t *testing.T) *drivertest.Harness { return quorumHarness(t, nodes) })
}
