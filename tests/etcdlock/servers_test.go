package etcdlock_test

import (
	"slices"
	"sync"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// starter returns running servers.
type starter = func(testing.TB) []*servers.Etcd

// Tests that stop or reconfigure a server, or read its metrics, start their own.
var (
	ownSingle = own(1, servers.EtcdConfig{})
	ownOld    = own(1, servers.EtcdConfig{Old: true})
	ownThree  = own(3, servers.EtcdConfig{})

	single, old, three = shared(ownSingle), shared(ownOld), shared(ownThree)

	// stableThree keeps its leader when a member stalls, for calls that nothing retries.
	stableThree = shared(own(3, servers.EtcdConfig{Args: []string{"--election-timeout", "5000"}}))
)

func own(n int, cfg servers.EtcdConfig) starter {
	return func(tb testing.TB) []*servers.Etcd { return servers.StartEtcdCluster(tb, n, &cfg) }
}

// proxied starts a gRPC proxy in front of the shared server.
func proxied(tb testing.TB) []*servers.Etcd {
	return []*servers.Etcd{servers.StartEtcdProxy(tb, single(tb)[0].Addr())}
}

// detached collects the cleanups of servers that outlive the test that started them.
type detached struct {
	testing.TB
	cleanups []func()
}

func (d *detached) Cleanup(f func()) { d.cleanups = append(d.cleanups, f) }

// shared lets concurrent tests use the same servers. The last one stops them.
func shared(start starter) starter {
	var (
		mu      sync.Mutex
		users   int
		owner   detached
		members []*servers.Etcd
	)
	return func(tb testing.TB) []*servers.Etcd {
		mu.Lock()
		defer mu.Unlock()
		users++
		tb.Cleanup(func() {
			mu.Lock()
			defer mu.Unlock()
			if users--; users == 0 {
				owner.TB = tb
				for _, f := range slices.Backward(owner.cleanups) {
					f()
				}
				owner.cleanups, members = nil, nil
			}
		})
		if members == nil {
			owner.TB = tb
			members = start(&owner)
		}
		return members
	}
}

// versions runs a test on the shared servers of the newest and the oldest version.
func versions(t *testing.T, test func(*testing.T, starter)) {
	runOn(t, map[string]starter{"new": single, "old": old}, test)
}

// ownVersions is versions with servers of the test's own.
func ownVersions(t *testing.T, test func(*testing.T, starter)) {
	runOn(t, map[string]starter{"new": ownSingle, "old": ownOld}, test)
}

func runOn(t *testing.T, starters map[string]starter, test func(*testing.T, starter)) {
	t.Parallel()
	for name, start := range starters {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			test(t, start)
		})
	}
}
