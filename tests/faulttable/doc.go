// Package faulttable tests every call on every store in every failure state, on
// real servers.
//
// A row is one store in one state. Its cells are the calls, which run concurrently,
// each on a manager of its own. Every cell asserts that:
//
//   - the call returns with its context;
//   - its error names the real cause, and is not mistaken for a response of the store;
//   - once the state ends, the same manager, waiter and election work again;
//   - nothing is left in the store.
//
// To add a store, write store_NAME_test.go and register a row for each state of
// states_test.go. To add a call, add it to calls_test.go. A row or cell that does
// not apply gives the reason. faults_test.go has the faults that stores share.
//
// Where the application changes its sessions or a limit is full, a further cell asserts that
// two managers still exclude each other. A store that is restored from a backup has cells of
// its own, in calls_restored_test.go.
//
// In the slow rows the store still works, so nothing may fail. They use the default
// timeouts and a TTL of 30s. A holder keeps its lock, a waiter gets a released lock, and
// a free key is granted. slow_states_test.go has their states, and slow_stores_test.go
// their stores. TestOverloads adds cases with thousands of locks or callers.
//
// The rows under "modes" have a cell for each way to hold locks in modes_test.go: 30 readers,
// 30 permits, 1,000 keys in one process, an election, a shard group and a takeover. Each
// holder and rival has its own manager with default settings. The states are the slow ones,
// a failover, and steps of the server's clock. For a TTL in the state, no holder may lose
// its lock and no rival may get it. Then the holders leave, and the rivals must be served.
//
// In the rows under "connections", the application and its neighbours use up all
// connections right after a grant, and the holder must keep its lock.
//
// To run one row or cell:
//
//	scripts/go-test.sh -v -run 'TestFaultTable/^redis$/frozen/Release' ./tests/faulttable
//	scripts/go-test.sh -v -run 'TestFaultTable/slow/^redis$/delayed' ./tests/faulttable
//	scripts/go-test.sh -v -race=false -run 'TestFaultTable/modes/^redis$/clock/readers' ./tests/faulttable
package faulttable
