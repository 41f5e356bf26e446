// Package verify runs a lock workload against a store, records its history and
// checks the history against docs/GUARANTEES.md.
//
// A coordinator ([Start]) runs several clients, normally as processes of the same
// program ([ServeIfClient]). They contend for locks, permits, a read-write lock,
// leadership, a pool's items and shards, and write to a fenced register in the
// coordinator. They also probe free keys at a fixed rate to measure availability. The
// caller injects the faults.
//
// All clients run on one machine and timestamp events with its monotonic clock.
// A client writes an event to its pipe before it acts on it, so a killed client has
// requested and released nothing that the history lacks.
//
// [Check] depends only on the history, which can be saved and checked again.
package verify
