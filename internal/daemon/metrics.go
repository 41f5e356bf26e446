package daemon

import (
	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-dlm/dlm/backends/raftlock"
)

func registerRaftMetrics(registry prometheus.Registerer, node *raftlock.Node) {
	gauge := func(name, help string, value func() float64) {
		registry.MustRegister(prometheus.NewGaugeFunc(prometheus.GaugeOpts{Name: name, Help: help}, value))
	}
	oneIf := map[bool]float64{true: 1}
	gauge("dlm_raft_has_leader", "1 if this node knows a leader.", func() float64 { return oneIf[node.Stats().HasLeader] })
	gauge("dlm_raft_is_leader", "1 if this node is the leader.", func() float64 { return oneIf[node.Stats().Leader] })
	gauge("dlm_raft_refusing", "1 if this node refuses to grant locks.", func() float64 { return oneIf[node.Stats().Refusing] })
	gauge("dlm_raft_term", "The current election term.", func() float64 { return float64(node.Stats().Term) })
	gauge("dlm_raft_applied_index", "The last log entry applied on this node.", func() float64 { return float64(node.Stats().Applied) })
	gauge("dlm_raft_locks", "Locks held in the cluster.", func() float64 { return float64(node.Stats().Locks) })
	gauge("dlm_raft_waiters", "Waiters in the cluster.", func() float64 { return float64(node.Stats().Waiters) })
	gauge("dlm_raft_grants_paused_seconds", "Time until grants resume after a restore, a merge or the loss of all data.",
		func() float64 { return node.Stats().GrantsPaused.Seconds() })
}
