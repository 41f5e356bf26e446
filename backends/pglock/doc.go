// Package pglock stores locks in PostgreSQL 12 or later. It has two modes, whose
// locks do not exclude each other or those of [LockTx].
//
// Table mode ([New] for a pgx pool, [NewDB] for database/sql) keeps leases in tables.
// They expire by the server's clock, and survive lost connections, restarts and
// switchovers. It works through PgBouncer in any mode. A failover to a lagging
// replica loses the latest locks.
//
// Advisory mode ([NewAdvisory]) holds advisory locks in one server session. They are
// released as soon as the process dies, and are lost with the connection or in any
// failover. It has no semaphores and refuses transaction pooling.
//
// The file docs/stores/postgresql.md in the repository describes limits and failure
// behaviour. Where a second holder would cost money, check the fencing token at the
// resource.
//
// # Setup
//
// Both modes need tables and functions. Create them with [CreateSchema], with
// "dlm schema apply", or with [SchemaSQL] in a migration. [GrantSQL] returns the
// statements that give another role access. Set connect_timeout on the pool to between
// 5 and 20 seconds. Manager.Check and "dlm doctor" verify the setup.
//
// # Connections
//
// Table mode borrows a pool connection for each request; waiters hold none. With
// pgx it opens one more connection for notifications and up to two for renewals, so
// that a busy pool does not cost a lock. With database/sql, waiters poll, and
// [Options.RenewalDB] provides the renewal connection. If the server refuses more
// connections, requests share those that are open. A backend opened from a URL
// needs only one connection while its calls do not overlap.
//
// After a timeout or a read-only error, the backend pings the pool's idle connections,
// and closes those that are dead or read-only.
//
// # Errors
//
// A [*ServerError] names a problem with the server or its setup, and matches
// [driver.ErrInvalid] if a retry cannot help. A statement that the server rejects is
// rolled back and matches [driver.ErrNotApplied], as does a failure to connect. After
// any other error the outcome is unknown. That includes a commit that was cancelled
// while it waited for a synchronous standby.
package pglock
