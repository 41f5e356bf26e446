package fence

import (
	"context"
	"crypto/sha256"
	"encoding/binary"
	"fmt"
	"time"
)

// A transaction that waits for a row cannot see the token of the one that has
// locked it, because that token is not committed. In PostgreSQL, each check
// therefore publishes its token in advisory locks, which any session can read in
// pg_locks and which end with the transaction. Checks queue on a third one, the
// turn. The row alone decides which token is accepted, so a writer that takes no
// advisory locks is still fenced.

// maxTurns limits the checks of one transaction that take advisory locks, because
// all sessions share a small table of locks.
const maxTurns = 16

// turnKeys are the numbers of a check's advisory locks. The statements XOR the OID
// of the guard's table into their upper halves.
type turnKeys struct {
	turn int64
	// high and low have a hash of the resource in their upper halves, and one half
	// of the token in their lower halves.
	high, low int64
}

func newTurnKeys(resource string, token int64) turnKeys {
	sum := sha256.Sum256([]byte("dlm fence " + resource))
	hash := func(i int) int64 { return int64(binary.BigEndian.Uint64(sum[8*i:])) }
	const half = 1<<32 - 1
	return turnKeys{turn: hash(0), high: hash(1)&^half | token>>32, low: hash(2)&^half | token&half}
}

// tryTurnSQL publishes the token, and returns 0 if another transaction has the turn.
// Its verbs are the quoted table and maxTurns.
const tryTurnSQL = `SELECT CASE
	WHEN set_config('dlm.fence_checks', (checks + 1)::text, true)::int > %[2]d THEN 1
	WHEN pg_try_advisory_xact_lock_shared($2::bigint # salt)::int + pg_try_advisory_xact_lock_shared($3::bigint # salt)::int < 2 THEN 1
	ELSE pg_try_advisory_xact_lock($1::bigint # salt)::int END
FROM (SELECT '%[1]s'::regclass::oid::bigint << 32 AS salt,
	coalesce(nullif(current_setting('dlm.fence_checks', true), ''), '0')::int AS checks) s`

// awaitTurnSQL waits for the turn. After the grace period, it ends the sessions that
// have published a lower token. It does so earlier if the session's own timeouts
// would end the wait first. Its verbs are the quoted table, the three keys, the token
// and the grace period in milliseconds.
const awaitTurnSQL = `DO $$
DECLARE
	salt bigint := '%[1]s'::regclass::oid::bigint << 32;
	turn bigint := '%[2]d'::bigint # salt;
	saved text := current_setting('lock_timeout');
	grace bigint := least(%[6]d, (SELECT min(setting::bigint + 1) / 2 FROM pg_settings
		WHERE name IN ('lock_timeout', 'statement_timeout') AND setting <> '0'));
	stale int;
BEGIN
	PERFORM set_config('lock_timeout', grace::text, true);
	PERFORM pg_advisory_xact_lock(turn);
	PERFORM set_config('lock_timeout', saved, true);
EXCEPTION WHEN lock_not_available THEN
	FOR stale IN
		WITH held AS (
			SELECT pid, classid::bigint AS hash, objid::bigint AS half FROM pg_locks
			WHERE locktype = 'advisory' AND objsubid = 1 AND mode = 'ShareLock' AND pid <> pg_backend_pid()
				AND database = (SELECT oid FROM pg_database WHERE datname = current_database()))
		SELECT pid FROM held high JOIN held low USING (pid)
		WHERE high.hash = (('%[3]d'::bigint # salt) >> 32) & 4294967295 AND low.hash = (('%[4]d'::bigint # salt) >> 32) & 4294967295
		GROUP BY pid HAVING max((high.half << 32) | low.half) < %[5]d
	LOOP
		BEGIN
			PERFORM pg_terminate_backend(stale);
		EXCEPTION WHEN insufficient_privilege THEN NULL;
		END;
	END LOOP;
	PERFORM pg_advisory_xact_lock(turn);
END $$`

// maxLockTimeout is the highest value of lock_timeout.
const maxLockTimeout = (1<<31 - 1) * time.Millisecond

// takeTurn waits until no other transaction has checked the resource, and ends
// those with a lower token that outlast the grace period.
func (g *SQL) takeTurn(ctx context.Context, tx Executor, resource string, token int64) error {
	keys := newTurnKeys(resource, token)
	taken, err := tx.QueryInt64(ctx, g.tryTurn, keys.turn, keys.high, keys.low)
	if err != nil || taken != 0 {
		return err
	}
	grace := min(max(g.grace, time.Millisecond), maxLockTimeout)
	_, err = tx.Exec(ctx, fmt.Sprintf(awaitTurnSQL, g.table, keys.turn, keys.high, keys.low, token, grace.Milliseconds()))
	return err
}
