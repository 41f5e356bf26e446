package pglock

import (
	"context"
	"crypto/sha256"
	"encoding/binary"

	"github.com/jackc/pgx/v5"
)

// LockTx locks a key until the caller's transaction ends. It waits for other
// transactions that hold the key. If the context ends first, the transaction is
// aborted. The lock has no TTL or fencing token, and is independent of a manager's
// locks on the same key. It works behind a transaction pooler.
//
// A holder that is paused keeps the lock, unless its session has an
// idle_in_transaction_session_timeout. To limit the wait, give ctx a deadline.
//
// LockTx calls pg_advisory_xact_lock with a 64-bit hash of the key. Keys with the
// same hash block each other, as do other advisory locks with that number in the
// database. If transactions lock several keys in different orders, the server
// aborts one with SQLSTATE 40P01.
//
// Above READ COMMITTED, the transaction reads from a snapshot that its first
// statement takes before any wait for the lock. It can therefore miss the previous
// holder's writes. Use READ COMMITTED, and lock before reading.
func LockTx(ctx context.Context, tx pgx.Tx, key string) error {
	if tx == nil {
		return pkg.Invalidf("tx is nil")
	}
	if key == "" {
		return pkg.Invalidf("key is empty")
	}
	_, err := tx.Exec(ctx, "select pg_advisory_xact_lock($1::bigint)", pgx.QueryExecModeExec, lockNumber("dlm key "+key))
	return err
}

// lockNumber is the number of an advisory lock.
func lockNumber(name string) int64 {
	sum := sha256.Sum256([]byte(name))
	return int64(binary.BigEndian.Uint64(sum[:8]))
}
