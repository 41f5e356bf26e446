//go:build long

package cmd_test

import (
	"strings"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

func TestOldEtcd(t *testing.T) {
	testCommands(t, store{url: "etcd://" + servers.StartEtcd(t, &servers.EtcdConfig{Old: true}).Addr() + "/locks"})
}

func TestEtcdCluster(t *testing.T) {
	testCommands(t, store{url: "etcd://" + strings.Join(servers.EtcdAddrs(servers.StartEtcdCluster(t, 3, nil)), ",") + "/locks"})
}

func TestConsulCluster(t *testing.T) {
	testCommands(t, store{url: "consul://" + strings.Join(servers.ConsulAddrs(servers.StartConsulCluster(t, 3, nil)), ",") + "/locks"})
}

// A failover does not cost a lock that the replica has acknowledged.
func TestRedisFailover(t *testing.T) {
	t.Parallel()
	r := servers.StartSentinel(t, nil)
	s := sentinelStore(r, "?replicas=1")
	p, token := s.hold(t, "k", "--ttl", "20s")
	waiter := s.queue(t, "k")
	r.Failover()
	r.WaitReady()
	i := s.get(t, "k")
	if len(i.Holders) != 1 || i.Holders[0].Token != token || len(i.Waiters) != 1 {
		t.Errorf("get says %+v, want token %s", i, token)
	}
	p.let()
	if next := waiter.line(); number(t, next) <= number(t, token) {
		t.Errorf("token %s follows %s", next, token)
	}
	waiter.let()
}

// A node of a cluster dies and its replica takes over.
func TestRedisClusterFailover(t *testing.T) {
	t.Parallel()
	c := servers.StartCluster(t, 3, 3)
	s := clusterStore(c)
	s.url += "?replicas=1"
	p, token := s.hold(t, "k", "--ttl", "30s")
	for i := range 3 { // one of them has the lock
		if r := c.ReplicaOf(c.Nodes[i]); r != nil {
			c.Failover(r)
		}
	}
	if i := s.get(t, "k"); len(i.Holders) != 1 || i.Holders[0].Token != token {
		t.Errorf("get says %+v, want token %s", i, token)
	}
	p.let()
}
