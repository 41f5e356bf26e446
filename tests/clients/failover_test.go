package clients_test

import (
	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

// surviveClusterFault has a holder and waiters that use the leader when the fault comes.
func surviveClusterFault(s *scene) {
	survive(s, servers.DLMLeader(s, s.nodes), func(*servers.Proxy) { s.awaitFault() })
}

func surviveSilentNode(s *scene) { survive(s, 0, (*servers.Proxy).Blackhole) }

// survive requires a holder to keep its lock, and waiters their order, through a fault.
// Until then, the client reaches only one node.
func survive(s *scene, node int, fault func(toNode *servers.Proxy)) {
	c, proxies := s.openProxied()
	for i, proxy := range proxies {
		if i != node {
			proxy.Refuse()
		}
	}
	key := s.key("k")
	holder := c.hold(agent.Request{Key: key, TTL: renewedTTL})
	q := s.enqueue(c, key, "first", "second", "third")
	for _, proxy := range proxies {
		proxy.Resume()
	}

	fault(proxies[node])
	holder.awaitRenewal()
	q.awaitOrder()
	s.wantHolders(key, holder.token())
	holder.release().want(agent.OK)
	q.drain(holder.token())
}
