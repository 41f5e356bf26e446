// Package sqlitelock stores locks in a SQLite file that the processes of one
// machine share. It needs no server. Calls take turns at the file, so throughput
// is a few thousand operations per second however many callers there are.
//
// The command and the daemon accept the URL
//
//	sqlite:///var/lib/app/locks.db?liveness_window=10s
//
// and sqlite:// for a file in the user's state directory.
//
// # Guarantees
//
// Every call is one transaction. Leases use CLOCK_BOOTTIME or its macOS
// equivalent, which cannot be set and advances during suspend. Time namespace
// offsets are subtracted, so containers on one kernel can share a file.
//
// Killing a process never corrupts the file or leaves it locked. The process's
// locks expire with their TTL, and its waiters delay the queue by at most one
// liveness window.
//
// After a reboot, each stored grant lasts one more TTL from the first open,
// because the downtime is unknown. Waiters are dropped. A power failure can roll
// back the last commits.
//
// Waiters are served in order of arrival. A stalled waiter is skipped after one
// liveness window, but keeps its position for a second window.
//
// Deadlocks are detected across processes. The request that completes a wait-for
// cycle gets a [driver.DeadlockError]. If a hand-over completes the cycle, the
// youngest request gets the error at its next poll.
//
// A manager with waiters polls the file every 0.5ms while locks are being taken,
// and backs off to 20ms otherwise. A release through the same backend wakes the
// waiter at once.
//
// # Limits
//
//   - Network file systems are refused. If two machines share the file through a
//     disk, the last one to open it works, and all calls on the other fail.
//   - Deleting, replacing or restoring the file frees its locks at once. Calls on
//     the old file fail, but its holders notice the loss only at their deadlines.
//   - A process that is stopped in the middle of a write (SIGSTOP, a debugger)
//     blocks all others until it resumes or dies. Locks then expire, but are not
//     granted twice.
//   - On a full disk, grants, renewals and releases fail.
//
// # Fencing token
//
// One counter serves all keys, so a free key takes no space. A token is at least
// the Unix time in microseconds, so tokens rise after the file is recreated or
// restored from a copy, unless the clock was set back. Tokens are reserved in blocks
// that are synced before use, so they rise after a power failure in any case.
//
// # Setup
//
// The file must be on a local file system on Linux or macOS; FUSE and 9p are
// refused. It is created with mode 0600, and missing directories with 0700.
// Symbolic links, hard links, a file that is mounted without its directory, files
// that others can write, and world-writable directories without the sticky bit are
// refused. To share the file between users, set Options.Group.
//
// A file in an older format is upgraded when it is opened. Older processes that
// have it open keep working, but cannot open it again.
//
// While the file is in use, SQLite keeps a -wal file of a few MB and a -shm file
// next to it. Stop all processes before copying or moving it. Do not open it by
// other means in a process that uses it: closing any descriptor drops the
// process's POSIX locks on the file.
//
// # Errors
//
// The error matches [driver.ErrInvalid] if the file is unusable: corrupt, not a
// lock database, from a later version, read-only, removed or replaced while in
// use, or taken over by another machine. Such calls had no effect.
//
// Other failures before the commit match [driver.ErrNotApplied], including a full
// disk and a context that ends while the file is busy. The outcome is unknown if
// the commit fails for another reason, such as an I/O error, or if the call is
// abandoned because the disk does not respond.
package sqlitelock
