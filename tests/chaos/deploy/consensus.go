//go:build linux

package deploy

import (
	"slices"
	"strings"

	"github.com/go-dlm/dlm/tests/servers"
)

func startEtcd(e *Env) *Deployment {
	members := servers.StartEtcdCluster(e, 3, &servers.EtcdConfig{Sync: true, Program: programPath(e.programs, etcdProgram)})
	return &Deployment{
		Nodes:  asNodes(members...),
		URLs:   []string{storeURL("etcd", members...)},
		Leader: func(int) Node { return servers.EtcdLeader(e, members) },
		Settle: func() { waitReady(members...) },
	}
}

func startEtcdProxies(e *Env) *Deployment {
	d := startEtcd(e)
	var endpoints []string
	for _, n := range d.Nodes {
		endpoints = append(endpoints, n.Addr())
	}
	d.Gateways = asNodes(servers.StartEtcdProxy(e, endpoints...), servers.StartEtcdProxy(e, endpoints...))
	d.URLs = []string{storeURL("etcd", d.Gateways...)}
	return d
}

func startZooKeeper(e *Env) *Deployment {
	ensemble := servers.StartZooKeeper(e, &servers.ZooKeeperConfig{
		Nodes:    3,
		Sync:     true,
		Settings: []string{"tickTime=2000", "initLimit=10", "syncLimit=5", "maxSessionTimeout=40000"}, // as zoo_sample.cfg
		JavaArgs: []string{"-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"},
	})
	return &Deployment{
		Nodes: asNodes(ensemble...),
		URLs:  []string{storeURL("zk", ensemble...)},
		Leader: func(int) Node {
			var index int
			servers.Until(e, "a ZooKeeper server leads", func() bool {
				index = slices.IndexFunc(ensemble, (*servers.ZooKeeper).Leads)
				return index >= 0
			})
			return ensemble[index]
		},
		Settle: func() { waitReady(ensemble...) },
	}
}

func startConsul(e *Env) *Deployment {
	cfg := &servers.ConsulConfig{Sync: true, DefaultSessions: true, Program: programPath(e.programs, consulProgram)}
	cluster := servers.StartConsulCluster(e, 3, cfg)
	agent := servers.StartConsulAgent(e, cluster, cfg)
	all := storeURL("consul", cluster...)
	return &Deployment{
		Nodes:    asNodes(cluster...),
		Gateways: asNodes(agent),
		URLs:     []string{all, storeURL("consul", agent), storeURL("consul", cluster[1]), storeURL("consul", cluster[2]), all},
		Leader:   func(int) Node { return servers.ConsulLeader(e, cluster) },
		Settle: func() {
			waitReady(cluster...)
			agent.WaitReady()
			// Autopilot removes a dead server, and lets it vote again some time after it returns.
			servers.Until(e, "all Consul servers vote", func() bool {
				return strings.Count(agent.Ask("GET", "/v1/operator/raft/configuration", ""), `"Voter":true`) == len(cluster)
			})
		},
	}
}

func startRaft(e *Env) *Deployment {
	nodes := servers.StartDLMCluster(e, 3, servers.DLMConfig{Program: programPath(e.programs, dlmProgram)})
	return &Deployment{
		Nodes:  asNodes(nodes...),
		URLs:   []string{storeURL("dlm", nodes...)},
		Leader: func(int) Node { return nodes[servers.DLMLeader(e, nodes)] },
		Settle: func() { waitReady(nodes...) },
	}
}
