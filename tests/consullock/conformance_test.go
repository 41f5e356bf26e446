package consullock_test

import (
	"path"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/consullock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// unit is the TTL of the shortest session of the servers in tests, which lasts up
// to twice as long.
const unit = 2 * time.Second

// harness is the harness of servers that each client reaches through proxies of
// its own.
func harness(tb testing.TB, list []*servers.Consul, opts consullock.Options, change ...func(*consullock.Config, *consullock.Options)) *drivertest.Harness {
	opts.Prefix, opts.WaiterTTL = newPrefix(), drivertest.LivenessWindow(tb, unit)
	if rig.AwaitsSessionExpiry(tb) {
		opts.MinSessionTTL = unit
	}
	return rig.Harness(tb, unit, func(n *rig.Network) (driver.Backend, error) {
		cfg, opts := config(list, n), opts
		for _, c := range change {
			c(cfg, &opts)
		}
		return consullock.Open(cfg, &opts)
	})
}

func conformance(t *testing.T, list []*servers.Consul, opts consullock.Options, change ...func(*consullock.Config, *consullock.Options)) {
	drivertest.Run(t, func(t *testing.T) *drivertest.Harness {
		h := harness(t, list, opts, change...)
		if path.Base(t.Name()) == "StormWithFaults" {
			// It lasts about twenty units, and expects locks to be lost anyway.
			h.Unit = longtest.Pick(time.Second, h.Unit)
		}
		return h
	})
}

func TestConformanceSingle(t *testing.T) {
	t.Parallel()
	conformance(t, servers.StartConsulCluster(t, 1, nil), consullock.Options{})
}

func testOperations(t *testing.T, list []*servers.Consul) {
	rig.Operations(t, longtest.Pick[uint64](1, 6), func(t *testing.T) *drivertest.Harness { return harness(t, list, consullock.Options{}) })
}
