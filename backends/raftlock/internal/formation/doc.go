// Package formation decides which cluster a node creates or joins, and whether the
// node may grant locks. Raft keeps one cluster consistent. These rules keep nodes
// that should form one cluster from forming several, which would grant the same keys.
//
// The package does no I/O and reads no clock. Each decision is a function of the
// node's [Settings], its stored [Record], what Raft knows ([Local]), the responses of
// other nodes ([Response]) and the time. The caller probes, stores the record, and acts.
//
// There are three rules:
//
//   - A cluster is created only if all listed peers are new and have the same list, and
//     no other cluster expects a member at their addresses (create.go).
//   - A cluster of one needs proof to grant, and a larger one needs proof to stop
//     (verdict.go). A node that ran alone cannot tell a peer that is down from one that
//     runs alone too. A larger cluster has agreed on its members, and one wrong entry
//     in a peer list must not stop it.
//   - Leases outlast their cluster. A node remembers the clusters that it has met, and
//     the one that takes their place pauses until their leases have ended (record.go).
//
// model_test.go checks these rules under every order of an operator's actions, and
// lists the cases in which two clusters can still grant together.
package formation
