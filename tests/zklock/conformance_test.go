package zklock_test

import (
	"errors"
	"sync"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/patterntest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// harness returns a conformance harness with its own root.
func harness(tb testing.TB, nodes []*servers.ZooKeeper) *drivertest.Harness {
	root, timeout := "/"+rig.Namespace(), longSession
	if rig.AwaitsSessionExpiry(tb) {
		timeout = session
	}
	h := rig.Harness(tb, 800*time.Millisecond, func(n *rig.Network) (driver.Backend, error) {
		return zklock.New(addrs(nodes), &zklock.Options{Root: root, SessionTimeout: timeout, Dial: dialer(n)})
	})
	conn := sync.OnceValue(func() *zk.Conn { return plain(tb, nodes) })
	h.Forget = func(t testing.TB, key string) {
		if err := conn().Delete(root+"/"+key, -1); err != nil && !errors.Is(err, zk.ErrNoNode) && !errors.Is(err, zk.ErrNotEmpty) {
			t.Fatal(err)
		}
	}
	return h
}

func TestConformanceSingle(t *testing.T) {
	nodes := onSharedServer(t).nodes
	drivertest.Run(t, func(t *testing.T) *drivertest.Harness { return harness(t, nodes) })
}

func TestOperations(t *testing.T) {
	nodes := onSharedServer(t).nodes
	rig.Operations(t, longtest.Pick[uint64](1, 5), func(t *testing.T) *drivertest.Harness { return harness(t, nodes) })
}

func TestPatterns(t *testing.T) {
	nodes := onSharedServer(t).nodes
	patterntest.Run(t, patterntest.Over(func(tb testing.TB) *drivertest.Harness { return harness(tb, nodes) }))
}
