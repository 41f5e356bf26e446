// Package memlock keeps locks in this process's memory. It is meant for tests,
// and follows the same queue rules as the SQLite and Raft backends.
//
// # Guarantees
//
// Locks exclude each other only among the managers that share a [Store]. Nothing
// survives the process.
//
// # Fencing token
//
// One counter for the whole store, beginning at 1.
//
// # Errors
//
// Every failed request certainly had no effect and matches
// [driver.ErrNotApplied], [driver.ErrInvalid] or [driver.ErrClosed].
package memlock
