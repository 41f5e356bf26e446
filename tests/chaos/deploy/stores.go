//go:build linux

package deploy

import (
	"time"

	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

// TTL is the TTL of all locks: the shortest that Consul allows by default.
const TTL = 10 * time.Second

// Feature is a set of properties that decide which faults apply to a store.
type Feature uint

// The features of stores.
const (
	Servers Feature = 1 << iota
	Gateways
	Switchover
	Slots
	// ReplicatedExpiry means that replicas receive expiry as a wall-clock time. A
	// failover to a replica whose clock is ahead then acts as a forward jump.
	ReplicatedExpiry
	Credentials
	RowLocks
	TableLocks
	// CommitWaits means that a commit waits for a standby, and that the wait can be cancelled.
	CommitWaits
)

// Store describes a deployment and the library that uses it.
type Store struct {
	Name string
	// Peer means that the clients use another lock library.
	Peer     bool
	Features Feature
	// Expiry is how long a silent holder or waiter can block a key.
	Expiry time.Duration
	// Failover is how long the store can take to replace a silent leader.
	Failover time.Duration
	// Unsafe names the faults that break the store's documented assumptions.
	Unsafe []string
	// Lossy means that ordinary failovers break them.
	Lossy bool
	// Refusing names the faults after which the store may refuse valid credentials.
	Refusing []string
	// Languages are those of the first clients. The others are Go clients.
	Languages []agent.Language
	Start     func(*Env) *Deployment

	program string
}

// Has reports whether the store has all the features.
func (s Store) Has(f Feature) bool { return s.Features&f == f }

// Go is the language of a client that needs no agent.
const Go agent.Language = "go"

// Language returns the language of a client.
func (s Store) Language(client int) agent.Language {
	if client < len(s.Languages) {
		return s.Languages[client]
	}
	return Go
}

// Stores returns all stores, in the order of the results table.
func Stores() []Store {
	const s = time.Second
	const secured = Servers | Credentials
	const primary = secured | Switchover | ReplicatedExpiry
	const tables = RowLocks | TableLocks
	forward := []string{"clock-forward", "clock-forward-all"}
	restarts := []string{"leader-kill", "leader-term", "crash", "partition", "switchover", "one-down"}
	etcd := Store{Name: "etcd", Features: secured, Expiry: 21 * s, Failover: 3 * s, Start: startEtcdWithAuth, program: etcdProgram}
	quorum := Store{Name: "redis-quorum", Features: secured, Expiry: 20 * s, Unsafe: forward, Start: startQuorum}
	sentinel := Store{
		Name: "redis-sentinel", Features: primary | Gateways, Expiry: 20 * s, Failover: 35 * s,
		Unsafe: forward, Lossy: true, Start: sentinelWith(""),
	}
	acknowledged := sentinel
	acknowledged.Name, acknowledged.Lossy, acknowledged.Start = "redis-sentinel-wait", false, sentinelWith("?replicas=2")
	safe := acknowledged
	safe.Name, safe.Start = "redis-sentinel-safe", sentinelWith(safeFailover)
	cluster := Store{
		Name: "redis-cluster", Features: primary | Slots, Expiry: 20 * s, Failover: 22 * s,
		Unsafe: forward, Start: redisClusterWith(1, "?replicas=1"),
	}
	safeCluster := cluster
	safeCluster.Name, safeCluster.Start = "redis-cluster-safe", redisClusterWith(2, safeFailover)
	raft := Store{Name: "raft", Features: secured, Expiry: 20 * s, Failover: 2 * s, Start: startRaft, program: dlmProgram}
	raftClients := raft
	raftClients.Name, raftClients.Languages = "raft-clients", agent.Languages()
	return []Store{
		etcd,
		etcd.usedBy("etcd-mutex", func(d *Deployment) string { return loginURL("etcdmutex", d.Nodes...) }),
		{Name: "etcd-proxy", Features: Servers | Gateways, Expiry: 21 * s, Failover: 3 * s, Start: startEtcdProxies, program: etcdProgram},
		{Name: "zookeeper", Features: secured, Expiry: 22 * s, Failover: 20 * s, Start: startZooKeeper},
		{
			Name: "consul", Features: secured | Gateways, Expiry: 60 * s, Failover: 20 * s, Start: startConsul, program: consulProgram,
			// A restarted server responds with "ACL not found" until it has applied its log.
			Refusing: []string{"follower-kill", "leader-kill", "leader-term", "crash", "one-down"},
		},
		{
			Name: "kubernetes", Features: secured | Gateways, Expiry: 23 * s, Failover: 10 * s, Start: startKubernetes,
			// A step of one API server's clock in either direction exceeds the allowed skew.
			Unsafe: append([]string{"clock-back"}, forward...),
			// A restarted API server refuses requests until it has loaded the accounts and Roles.
			Refusing: []string{"gateway-term"},
		},
		raft,
		raftClients,
		{Name: "postgres", Features: primary | tables | CommitWaits, Expiry: 21 * s, Unsafe: forward, Start: postgresWith("table", "dlm.keys")},
		{Name: "postgres-advisory", Features: secured | Switchover | tables, Expiry: 60 * s, Unsafe: restarts, Start: postgresWith("advisory", "dlm.adv_holds")},
		{Name: "mysql", Features: secured | tables, Expiry: 23 * s, Failover: 10 * s, Unsafe: forward, Start: mysqlWith(servers.StartMySQL)},
		{Name: "mysql-failover", Features: primary | tables | CommitWaits, Expiry: 23 * s, Unsafe: forward, Start: startMySQLFailover},
		{Name: "mariadb", Features: secured | tables, Expiry: 23 * s, Failover: 10 * s, Unsafe: forward, Start: mysqlWith(servers.StartMariaDB)},
		{Name: "mariadb-failover", Features: primary | tables | CommitWaits, Expiry: 23 * s, Unsafe: forward, Start: startMariaDBFailover},
		quorum,
		quorum.usedBy("redsync", func(d *Deployment) string { return loginURL("redsync", d.Nodes...) }),
		sentinel,
		sentinel.usedBy("rueidislock", func(d *Deployment) string { return loginURL("rueidislock", d.Gateways...) + "?master=mymaster" }),
		acknowledged,
		safe,
		cluster,
		safeCluster,
		{Name: "sqlite", Features: TableLocks, Expiry: 10 * s, Start: startSQLite},
	}
}

// usedBy returns the same store with another library's clients.
func (s Store) usedBy(library string, url func(*Deployment) string) Store {
	start := s.Start
	s.Name, s.Peer = library, true
	s.Start = func(e *Env) *Deployment {
		d := start(e)
		d.DLMURL = d.URLs[0]
		d.URLs = []string{url(d)}
		return d
	}
	return s
}
