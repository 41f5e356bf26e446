// Package cost keeps a lock from becoming more expensive unnoticed. For each store, it counts
// what one acquire and release costs with one caller and with 64, and compares that with
// costs.txt. It measures no time. tests/allstores runs it.
//
// # Rounds
//
// The rounds run in a process of their own, the command pairs. It has one processor and no
// garbage collection, and is built without the race detector, under which pools drop their items
// at random. The callers move in lockstep: all acquire, and then all release. So the same calls
// share a request in each round, however slow the store is.
//
// A heartbeat, or a stall that splits a batch, still changes a count in some rounds, whereas a
// regression raises it in all. So the file has the median of many rounds, and a count fails only
// if every round for 30 s is more than 5 % above that. Usually the first round passes.
//
// # Counts that are not guarded
//
// These have a dash in the file:
//
//   - Memory and SQLite send nothing.
//   - The commands of Consul are its round trips. Those of Kubernetes are encrypted, and a further
//     request shows in the allocations and the bytes.
//   - The round trips of Kubernetes, and those of advisory locks and of the Redis quorum with 64
//     callers. They send while responses arrive, so the count depends on the servers' speed.
//   - The heap bytes of Consul with 64 callers, which vary by a quarter between rounds.
package cost
