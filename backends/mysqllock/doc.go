// Package mysqllock stores locks in MySQL 8 or MariaDB 10.6 and later, through
// database/sql and the driver github.com/go-sql-driver/mysql.
//
// Each key is one InnoDB row, which [cas] updates with single autocommit statements. A
// paused client therefore holds no row lock. Leases survive lost connections and
// restarts. Waiters poll. There is no deadlock detection and no AcquireAll.
//
// A failover to a replica that lacks the latest writes can grant a lock twice. Where
// that would cost money, check the fencing token at the resource. The file
// docs/stores/mysql.md in the repository describes limits and failure behaviour.
//
// # Setup
//
// Create the table with [CreateSchema], with "dlm schema apply", or with [SchemaSQL] in
// a migration. [GrantSQL] gives another account access. Manager.Check and "dlm doctor"
// verify the setup.
//
// # Connections
//
// Each statement borrows a connection, and leaves its settings as they were. It reaches the
// same table whichever database the application has selected there. One connection is kept
// for renewals; see [New]. If SetMaxOpenConns allows only one, locks can expire while the
// application occupies it, so open a second [sql.DB] for them. After a timeout or a
// read-only error, the backend closes the pool's idle connections.
//
// # Errors
//
// A [*ServerError] names a problem with the server or its setup. It and a failure to
// connect mean that the request had no effect. The outcome of a statement that was
// killed or got no response is unknown.
package mysqllock
