package pglock

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"

	"github.com/jackc/pgx/v5"
)

// LockTx locks a key until the caller's transaction ends. It waits for other
// transactions that hold the key. If the context ends first, the transaction is
// aborted. The lock has no TTL or fencing token, and is independent of a manager's
// locks on the same key. It works behind a transaction pooler.
//
// A holder that is paused keeps the lock, unless its session has an
// idle_in_transaction_session_timeout. LockTx does not wait for it for ever. Every 30s
// it looks at the holder, and fails with SQLSTATE 55P03 if that has run no statement in
// this time, or if its role hides its activity. To choose your own limit instead, give
// the context a deadline or set lock_timeout.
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
	number := lockNumber("dlm key " + key)
	if _, limited := ctx.Deadline(); limited {
		_, err := tx.Exec(ctx, "select pg_advisory_xact_lock($1::bigint)", pgx.QueryExecModeExec, number)
		return err
	}
	tag, err := tx.Exec(ctx, "select where pg_try_advisory_xact_lock($1::bigint)", pgx.QueryExecModeExec, number)
	if err != nil || tag.RowsAffected() == 1 {
		return err
	}
	_, err = tx.Exec(ctx, fmt.Sprintf(awaitTxLockSQL, number))
	return err
}

// awaitTxLockSQL waits for an advisory lock for as long as its holder runs statements.
// Its verb is the lock's number.
const awaitTxLockSQL = `DO $$
DECLARE
	wanted bigint := '%d';
	patience text := '30s';
	idle int;
BEGIN
	IF current_setting('lock_timeout') <> '0' THEN
		PERFORM pg_advisory_xact_lock(wanted);
		RETURN;
	END IF;
	LOOP
		BEGIN
			PERFORM set_config('lock_timeout', patience, true);
			PERFORM pg_advisory_xact_lock(wanted);
			PERFORM set_config('lock_timeout', '0', true);
			RETURN;
		EXCEPTION WHEN lock_not_available THEN
			PERFORM pg_stat_clear_snapshot();
			SELECT pid INTO idle FROM pg_locks l LEFT JOIN pg_stat_activity a USING (pid)
			WHERE l.locktype = 'advisory' AND l.objsubid = 1 AND l.granted
				AND (l.classid::bigint << 32) | l.objid::bigint = wanted
				AND l.database = (SELECT oid FROM pg_database WHERE datname = current_database())
				AND (a.state = 'active' AND a.wait_event_type IS DISTINCT FROM 'Client'
					OR a.state_change > clock_timestamp() - patience::interval) IS NOT TRUE;
			IF FOUND THEN
				RAISE lock_not_available USING MESSAGE = 'pglock: the holder of the key, server process ' || coalesce(idle, 0) ||
					', has shown no activity for ' || patience || '; end it, or give the context a deadline to wait longer';
			END IF;
		END;
	END LOOP;
END $$`

// lockNumber is the number of an advisory lock.
func lockNumber(name string) int64 {
	sum := sha256.Sum256([]byte(name))
	return int64(binary.BigEndian.Uint64(sum[:8]))
}
