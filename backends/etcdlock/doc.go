// Package etcdlock stores locks in etcd 3.4 or later, directly or through etcd's
// gRPC proxy.
//
// Each holder or waiter has one key, called a ticket. Tickets are served in order
// of their create revision, which is also the fencing token. Locks with the same
// TTL share a lease. A TTL is rounded up to whole seconds and to the cluster's
// minimum, 2s by default; one above a minute may grow by up to a tenth.
//
// # Client
//
// List all members as endpoints, or only proxies. Set DialKeepAliveTime and
// DialKeepAliveTimeout: without them, a write sent to an unresponsive member waits
// until its context ends. Do not replace the client's KV, for example with package
// namespace; use [Options.Prefix]. With a password on etcd 3.4, call
// [EnableTokenRefresh].
//
// # Server
//
// Run three or five members with automatic compaction. The user needs readwrite
// permission on the prefix. Restore snapshots with --bump-revision, or tokens
// repeat. [Backend.Check] reports unsafe settings and server versions.
// docs/stores/etcd.md lists the limits and the behavior under failures.
//
// # Errors
//
// A [*ServerError] names a problem with the server or its configuration. It
// matches [driver.ErrInvalid] if a retry cannot help, and [driver.ErrNotApplied]
// otherwise. A call that finds no connection returns a [*driver.UnreachableError].
// After a broken connection, a timeout or a leader change the outcome is unknown,
// and the manager retries or withdraws the request.
package etcdlock
