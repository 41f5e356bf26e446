package etcdlock_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// harness is the harness of a cluster that each client reaches through proxies
// of its own.
func harness(tb testing.TB, members []*servers.Etcd) *drivertest.Harness {
	return harnessWith(tb, members, drivertest.LivenessWindow(tb, unit))
}

func harnessWith(tb testing.TB, members []*servers.Etcd, waiterTTL time.Duration) *drivertest.Harness {
	opts := &etcdlock.Options{Prefix: newPrefix(), WaiterTTL: waiterTTL}
	return rig.Harness(tb, unit, func(n *rig.Network) (driver.Backend, error) {
		return etcdlock.New(connect(tb, members, n), opts)
	})
}

// unit is the shortest time to live that a busy machine keeps up with.
const unit = 2 * time.Second

func conformance(t *testing.T, start func(testing.TB) []*servers.Etcd) {
	t.Parallel()
	members := start(t)
	drivertest.Run(t, func(t *testing.T) *drivertest.Harness { return harness(t, members) })
}

func TestConformanceSingle(t *testing.T) { conformance(t, single) }

func TestOperations(t *testing.T) {
	t.Parallel()
	members := single(t)
	rig.Operations(t, longtest.Pick[uint64](1, 10), func(t *testing.T) *drivertest.Harness { return harnessWith(t, members, 5*unit) })
}
