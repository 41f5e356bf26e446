// Package zklock stores locks in ZooKeeper.
//
// Holders and waiters are ephemeral sequential nodes below [Options.Root], served
// in order of creation. The fencing token is the node's czxid. The user needs
// CREATE, DELETE, READ and WRITE on the root and below.
//
// # Sessions
//
// A lock belongs to a session. A crashed process keeps its locks for the
// negotiated [Options.SessionTimeout] plus one server tick, whatever their TTL. A
// lock survives a disconnection of about half the timeout. Closing the backend
// frees all its locks.
//
// Mutual exclusion and rising tokens depend on the ensemble keeping its data.
// docs/stores/zookeeper.md describes server settings, failures and limits, and
// [Backend.Check] inspects a deployment.
//
// # Errors
//
// A [*ServerError] reports a configuration problem or an exceeded limit. Other
// requests that were rejected or never sent match [driver.ErrNotApplied]. If the
// connection breaks or the context ends during a request, its outcome is unknown.
package zklock
