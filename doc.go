// Package dlm provides distributed locks over a store that all processes share,
// such as Redis, PostgreSQL or etcd. Each store has a package under backends
// whose NewLockManager returns a [Manager]. Share one manager per process.
//
//	m, err := sqlitelock.NewLockManager("/var/lib/app/locks.db", nil, nil)
//	if err != nil {
//		return err
//	}
//	defer m.Close(context.Background())
//
//	err = dlm.WithDistributedLock(ctx, m, "search-index", 30*time.Second, func(ctx context.Context) error {
//		return rebuild(ctx) // ctx is canceled if the lock is lost
//	})
//
// A lock is a lease: the store keeps it for a time to live (TTL), and the manager
// renews it in the background. The TTL is how long others wait after a crash. It
// does not limit how long the lock can be held.
//
// # Guarantees
//
// Until [Lock.Deadline], nobody else holds the key. [Lock.Done] closes before the
// store can grant the key again. Each lock on a key has a larger [Lock.Token] than
// all earlier ones. This assumes that the store keeps acknowledged writes and that
// clocks run at nearly the same rate; docs/GUARANTEES.md has the details.
//
// A process that is paused for longer than its lease can resume and act before it
// notices the loss. No lock can prevent that. Where it would do harm, have the
// resource reject tokens below the highest it has seen; see package fence. A service
// that checks no token, such as a payment provider, needs an idempotency key; see
// docs/guides/payment.md.
//
// # Acquiring
//
// Prefer [WithDistributedLock], which acquires a lock, calls a function and
// releases the lock; [WithDistributedLockOptions] can also limit the wait. To hold a
// [Lock] yourself, call [Manager.AcquireLock], which waits, or [Manager.TryLock],
// which does not. Built on these are:
//
//   - [Semaphore]: up to n holders at a time.
//   - [ReadWriteLock]: many readers or one writer.
//   - [AcquireMulti]: several keys, all or none.
//   - [LeaderElection]: one leader among several nodes.
//   - [Once]: one run of each tick of a scheduled job.
//   - [Takeover]: the same, with standbys that repeat a run whose node dies.
//   - [AcquireAny], [AcquireItems]: any one item of a pool, or several.
//   - [ShardGroup]: a fixed number of shards, divided among changing members.
//
// # Releasing
//
// Call [Lock.Release], even after a loss, and check its error: [ErrLost] means that
// the work may not have been exclusive. The other methods serve special cases:
//
//   - [Manager.ReleaseLock] does the same through a [LockManager]. Use it in code
//     that accepts the interface, so that a wrapper sees the release.
//   - [Manager.ReleaseAfter] keeps the key held for a while after the work.
//   - [Manager.ReleaseHandle] releases a lock that [Manager.Detach] turned into a
//     [Handle], usually in another process.
//   - [Manager.ForceRelease] removes another holder's lock. It breaks mutual
//     exclusion unless that holder is dead.
//   - [Manager.Close] releases the locks that remain at shutdown.
//
// # Interfaces
//
// Use [*Manager] unless your code must also accept a wrapper, such as those of
// packages secure and clockskew. Then take the smallest interface that serves:
//
//   - [LockManager] for exclusive locks, [WithDistributedLock], [AcquireMulti] and [Once].
//   - [OptionsManager] for [AcquireOptions], [Semaphore], [ReadWriteLock], [LeaderElection],
//     [Takeover], [AcquireAny] and [ShardGroup].
//   - [DowngradeManager] for [ReadWriteLock.Downgrade].
//
// Tests need no mock: package locktest provides a real manager with injectable
// faults. To add a store, implement the interfaces of package driver.
//
// # Terms
//
// A lock's value ([Lock.Value]) is the unique string that identifies one
// acquisition in the store. The Owner fields of [HolderInfo], [WaiterInfo] and
// [DeadlockWait] contain lock values. Everywhere else in this package, an owner is
// the identity that [WithOwner] sets for re-entry. A handle is always a [Handle].
//
// A lease is the store's record of a lock, which expires unless it is renewed. In
// a hand-over, a release grants the key directly to the next waiter. Some stores
// tie leases to a session, which the backend keeps alive for all of them.
package dlm
