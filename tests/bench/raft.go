package main

import (
	"context"
	"errors"
	"os"
	"slices"
	"strings"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/tests/servers"
)

// These environment variables have the path of a dlm binary. The second starts another
// cluster, for the rows of -before.
const (
	serverVariable       = "DLM_BENCH_SERVER"
	serverBeforeVariable = "DLM_BENCH_SERVER_BEFORE"
)

// The store "raft" compares three "dlm serve" nodes with three etcd members.
// Both sync to disk. Each list of servers starts with its leader.
func init() {
	stores["raft"] = &store{
		name:    "raft",
		rows:    slices.Concat(clusterRows("etcd", newEtcdManager), clusterRows("raft", newRemoteManager), jsonRows),
		unit:    "requests",
		floors:  map[workload]string{w1: "dlm-etcd", w2: "dlm-etcd", w3: "dlm-etcd", w4: "dlm-etcd", w5: "dlm-etcd", w8: "dlm-etcd-x16"},
		targets: raftTargets,
		start:   startRaftAndEtcd,
		flush:   flushCluster,
		version: func(context.Context, []server) (string, error) { return "dlm serve and etcd, three nodes each", nil },
		count:   countCluster,
	}
}

func clusterRows(cluster string, newManager func(context.Context, openConfig) (*dlm.Manager, error)) []row {
	through := func(node, managers int) opener {
		return openDLM(managers, func(ctx context.Context, cfg openConfig) (*dlm.Manager, error) {
			cfg.addrs = cfg.addrs[node : node+1]
			return newManager(ctx, cfg)
		})
	}
	return []row{
		{
			name: "dlm-" + cluster, servers: cluster, workloads: []workload{w1, w2, w3, w4, w5, w6, w7},
			settings: "one manager, connected to the leader", open: through(0, 1),
		},
		{
			name: "dlm-" + cluster + "-follower", servers: cluster, workloads: []workload{w1, w2, w3},
			settings: "one manager, connected to a follower", open: through(1, 1),
		},
		{
			name: "dlm-" + cluster + "-x16", servers: cluster, workloads: []workload{w8},
			settings: "16 managers with a connection each to the leader: goroutine i uses manager i%16", open: through(0, 16),
		},
	}
}

var raftTargets = []target{
	{w2, "dlm-raft", "rate", "dlm-etcd", atLeast(3)},
	{w2, "dlm-json", "rate", "v3lock-json", atLeast(2)},
	{w3, "dlm-raft", "gapP50", "dlm-etcd", atMost(1)},
	{w3, "dlm-raft", "violations", "", atMost(0)},
	{w8, "dlm-raft-x16", "rate", "dlm-etcd-x16", atLeast(5)},
	{w8, "dlm-raft-x16", "pairP99", "dlm-etcd-x16", bound{}},
}

func newRemoteManager(ctx context.Context, cfg openConfig) (*dlm.Manager, error) {
	return remotelock.NewLockManager(ctx, cfg.addrs, nil, nil)
}

func startRaftAndEtcd(tb servers.TB) map[string][]server {
	groups := map[string][]server{"raft": startRaft(tb, os.Getenv(serverVariable))}
	if program := os.Getenv(serverBeforeVariable); program != "" {
		groups["raft"+beforeSuffix] = startRaft(tb, program)
	}
	etcd := servers.StartEtcdCluster(tb, 3, &servers.EtcdConfig{Sync: true})
	leader := slices.Index(etcd, servers.EtcdLeader(tb, etcd))
	for i := range etcd {
		member := etcd[(leader+i)%len(etcd)]
		groups["etcd"] = append(groups["etcd"], server{member.Addr(), member.Pid()})
	}
	return groups
}

func startRaft(tb servers.TB, program string) (list []server) {
	nodes := servers.StartDLMCluster(tb, 3, servers.DLMConfig{Program: program})
	leader := servers.DLMLeader(tb, nodes)
	for i := range nodes {
		node := nodes[(leader+i)%len(nodes)]
		list = append(list, server{node.Addr(), node.Pid()})
	}
	return list
}

func flushCluster(ctx context.Context, list []server) (err error) {
	if _, notEtcd := readMetrics("http://"+list[0].addr+"/metrics", etcdReceived)(ctx); notEtcd == nil {
		return flushEtcd(ctx, list)
	}
	b, err := remotelock.New(ctx, []string{list[0].addr}, nil)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, b.Close()) }()
	for after := ""; ; {
		keys, err := b.List(ctx, "", after, 0)
		if err != nil || len(keys) == 0 {
			return err
		}
		err = each(len(keys), 64, func(i int) error {
			_, err := b.ForceRelease(ctx, keys[i].Key, 0)
			return err
		})
		if err != nil {
			return err
		}
		after = keys[len(keys)-1].Key
	}
}

// countCluster sums over all nodes: gRPC messages for etcd, and lock operations,
// of which one message carries many, for dlm.
func countCluster(_ context.Context, list []server) (counter, error) {
	// A node that has served nothing yet has only this metric of the three.
	const alwaysPresent = "go_info"
	return func(ctx context.Context) (map[string]int64, error) {
		total := make(map[string]int64)
		for _, s := range list {
			counts, err := readMetrics("http://"+s.addr+"/metrics", etcdReceived, "dlm_server_operations_total", alwaysPresent)(ctx)
			if err != nil {
				return nil, err
			}
			for name, n := range counts {
				if !strings.HasPrefix(name, alwaysPresent) {
					total[name] += n
				}
			}
		}
		return total, nil
	}, nil
}
