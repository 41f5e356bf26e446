// Package simulation tests managers under random faults in virtual time. It has
// only tests, and uses only the exported API of package dlm.
//
// Several nodes, each with a manager, run the workload of package verify against
// one in-memory store. They take locks, permits, read locks, multi-locks and
// leadership, extend and downgrade locks, and cancel waits. Meanwhile their
// requests, responses and notifications are delayed or lost, and the nodes are
// partitioned, paused, closed or crashed. In some runs the store's clock is 1% fast.
//
// The checker of package verify judges the history. The simulation can also read
// the store, so it checks some promises before a second holder has to prove them
// broken:
//
//   - The store keeps a lock, in its mode, at least until Lock.Deadline.
//   - Lock.Done closes no later than Lock.Deadline.
//   - A confirmed release or a cleanly failed acquisition leaves nothing in the store.
//
// A seed fixes the settings, the fault schedule and the workload's random streams.
// It does not fix the managers' jitter or the goroutine scheduler, so a failure may
// take several runs to repeat. The test prints the command and saves the history.
//
// A pause stops a node's messages and its application, but not its manager's
// timers: a goroutine cannot be frozen. The chaos tests stop whole processes.
package simulation
