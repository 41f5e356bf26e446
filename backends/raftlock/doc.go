// Package raftlock keeps locks in a Raft cluster whose nodes run inside Go
// programs. It needs no other store.
//
// [Start] runs a [Node] on a data directory. [NewLockManager] returns a manager
// over it. Every node accepts every call and forwards it to the leader. A cluster
// of three nodes tolerates the failure of one.
//
// # Guarantees
//
// A grant, renewal or release is acknowledged after a majority of the nodes has
// synced it to disk. Leases are timed by the leader's monotonic clock. Time
// without a leader is not counted, so a failover can prolong a lease but never
// shortens it.
//
// # Fencing token
//
// One replicated counter serves all keys. It starts at the Unix time in
// microseconds when the cluster is created or restored, and rises to that time
// when the cluster starts again after all its nodes have stopped.
//
// # Errors
//
// A call waits through an election and is retried on the new leader. After six
// heartbeat timeouts without a leader it fails with [ErrNoLeader]. A node whose
// disk fails stops itself; see [Node.Done].
//
// docs/stores/raft.md describes operation and limits, and docs/adr/0019-raft.md the
// design and the stored formats.
package raftlock
