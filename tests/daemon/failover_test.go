package daemon_test

import (
	"errors"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/memlock"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

func kill(n *node)   { n.signal(syscall.SIGKILL).wait(-1) }
func drain(n *node)  { n.signal(syscall.SIGTERM).wait(0, "draining") }
func freeze(n *node) { n.signal(syscall.SIGSTOP) }

// behindProxies moves nodes behind proxies, and returns a fault that silences one.
func behindProxies(t *testing.T, nodes []*node) (silence func(*node)) {
	proxies := make(map[*node]*servers.Proxy)
	for _, n := range nodes {
		proxies[n] = servers.StartProxy(t, n.addr)
		n.addr = proxies[n].Addr()
	}
	return func(n *node) { proxies[n].Blackhole() }
}

// survive checks that a lock and its queue outlive a fault of the node that serves them.
func survive(t *testing.T, nodes []*node, fault func(*node)) {
	f := rig.Fixture{T: t}
	b := dial(t, nil, addrs(nodes...)...)
	m := f.Manage(b, nil)
	lock := f.Acquire(m, "k", time.Minute)
	var queue []<-chan *dlm.Lock
	for i := range 2 {
		queue = append(queue, f.AcquireAsync(m, "k", time.Minute))
		daemontest.AwaitWaiters(t, b, "k", i+1)
	}
	victim := nodes[slices.IndexFunc(nodes, func(n *node) bool { return n.metric("dlm_server_waiters") > 0 })]
	start := time.Now()
	fault(victim)
	f.Until("a renewal succeeds", func() bool { return lock.Extend(f.Ctx(), time.Minute) == nil })
	t.Logf("renewed %v after the fault", time.Since(start))
	for _, waiter := range queue {
		if len(waiter) > 0 {
			t.Fatal("a waiter was granted a held key")
		}
		f.Release(lock)
		next := f.Await(waiter, "the next waiter")
		if next.Token <= lock.Token {
			t.Errorf("token %d follows %d", next.Token, lock.Token)
		}
		lock = next
	}
	f.Release(lock)
}

func TestClientLeavesAFailedRaftNode(t *testing.T) {
	t.Parallel()
	for name, fault := range map[string]func(*node){"dead": kill, "frozen": freeze, "drained": drain} {
		t.Run(name, func(t *testing.T) { survive(t, startCluster(t, "--liveness-window=1m"), fault) })
	}
}

// withLongLivenessWindow keeps tickets from expiring during a slow failover.
func withLongLivenessWindow(storeURL string) string {
	if strings.Contains(storeURL, "?") {
		return storeURL + "&liveness_window=1m"
	}
	return storeURL + "?liveness_window=1m"
}

func TestStoreFailoverBetweenDaemons(t *testing.T) {
	t.Parallel()
	for _, kind := range rig.Stores {
		if !slices.Contains([]string{"sqlite", "redis", "postgres", "mysql"}, kind.Name) {
			continue
		}
		t.Run(kind.Name, func(t *testing.T) {
			storeURL := withLongLivenessWindow(kind.Start(t).URL)
			pair := func() []*node {
				return []*node{serve(t, "--store", storeURL).ready(), serve(t, "--store", storeURL).ready()}
			}
			nodes := pair()
			direct, remote := cli(t, storeURL), cli(t, urlOf(nodes...))
			direct("acquire", "--ttl=1h", "direct").wait(0)
			remote("acquire", "--ttl=1h", "remote").wait(0)
			remote("run", "--no-wait", "direct", "--", "true").wait(75)
			direct("run", "--no-wait", "remote", "--", "true").wait(75)
			remote("cluster", "status").wait(64, "has no cluster")
			survive(t, nodes, kill)
			nodes, silence := pair(), freeze
			if kind.Name == "sqlite" { // a process that is frozen in a transaction blocks the file
				silence = behindProxies(t, nodes)
			}
			survive(t, nodes, silence)
		})
	}
}

func TestClientLeavesANodeWithoutItsStore(t *testing.T) {
	t.Parallel()
	f, store := rig.Fixture{T: t}, memlock.NewStore()
	broken, _ := memlock.New(store, nil)
	healthy, _ := memlock.New(store, nil)
	standby := servers.StartProxy(t, daemontest.Start(t, server.Config{Backend: healthy}).Addr)
	standby.Blackhole()
	first := servers.StartProxy(t, daemontest.Start(t, server.Config{Backend: broken}).Addr)
	b := dial(t, nil, standby.Addr(), first.Addr())
	lock := f.Acquire(f.Manage(b, nil), "k", time.Minute)
	if finding := f.Finding(b, "daemon"); finding.Severity != driver.SeverityWarning {
		t.Errorf("the frozen node was not reported: %+v", finding)
	}
	standby.Resume()
	must(t, broken.Close())
	f.Release(lock)

	first.Refuse()
	standby.Refuse()
	if _, err := b.Inspect(f.Ctx(), "k"); !errors.As(err, new(*driver.UnreachableError)) {
		t.Errorf("without any node: %v, want an UnreachableError", err)
	}
}

func TestClientStaysWithItsCluster(t *testing.T) {
	t.Parallel()
	f, addr := rig.Fixture{T: t}, freeAddr(t)
	first := serve(t, "--listen", addr)
	b := dial(t, nil, addr)
	f.Acquire(f.Manage(b, nil), "k", time.Hour)
	kill(first)
	serve(t, "--listen", addr).ready() // on an empty directory
	f.Until("the new cluster is refused", func() bool {
		_, err := b.Acquire(f.Ctx(), driver.Request{Key: "k", Owner: "o", TTL: time.Hour, Limit: 1})
		if err == nil {
			t.Fatal("a held key was granted")
		}
		return strings.Contains(err.Error(), "not in the cluster")
	})
}
