-- Raises DL001 unless each statement sees all earlier commits.
CREATE OR REPLACE FUNCTION dlm.isolation_v1() RETURNS void LANGUAGE plpgsql AS $$
BEGIN
	IF current_setting('transaction_isolation') <> 'read committed' THEN
		RAISE EXCEPTION 'dlm: transaction isolation is %, must be read committed', current_setting('transaction_isolation')
			USING ERRCODE = 'DL001';
	END IF;
END $$;

-- Returns a key's next token or ticket number. The clock covers lost writes, and the
-- counter covers clock changes. 2^52 bounds a clock that is far ahead.
CREATE OR REPLACE FUNCTION dlm.number_v1(last bigint, t bigint) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
	SELECT greatest(last + 1, least(t, 4503599627370496))
$$;

-- Returns a retention time of at least t + need. It rarely changes, so most updates
-- touch no index.
CREATE OR REPLACE FUNCTION dlm.stays_v1(stays bigint, t bigint, need bigint) RETURNS bigint
LANGUAGE sql IMMUTABLE AS $$
	SELECT CASE WHEN stays >= t + need AND stays <= t + 2 * need THEN stays ELSE t + need + need / 8 END
$$;

-- Removes the expired holders of a locked key. If the clock was set back, it caps the
-- remaining time of the others at their TTL.
--
-- It reads all rows in holds at most once a second, until k.expires. In between, k.token
-- caches their number. While k.since equals k.last, that is never too low. A grant by an
-- older function body changes only k.last, and so invalidates it.
CREATE OR REPLACE FUNCTION dlm.open_v1(INOUT k dlm.keys, t bigint) LANGUAGE plpgsql AS $$
DECLARE
	c       bigint[] := string_to_array(current_setting('dlm_clock.bound', true), ',');
	expired bigint;
BEGIN
	IF k.owner IS NOT NULL THEN
		IF k.expires <= least(t, BOUND_TIME(k.ttl)) THEN
			k.owner := NULL;
		ELSIF k.expires - t > k.ttl THEN
			k.expires := t + k.ttl;
		END IF;
	END IF;
	IF k.many THEN
		DELETE FROM dlm.holds h
		WHERE h.key = k.key AND h.expires <= t AND h.expires <= least(t, BOUND_TIME(h.ttl));
		GET DIAGNOSTICS expired = ROW_COUNT;
		IF expired > 0 THEN
			k.token := k.token - expired;
			UPDATE dlm.keys x SET expires = 0 WHERE x.key = k.key; -- in case the caller does not save k
		END IF;
		IF k.since <> k.last OR k.expires - t NOT BETWEEN 1 AND 1000000 THEN
			UPDATE dlm.holds h SET expires = t + h.ttl WHERE h.key = k.key AND h.expires - t > h.ttl;
			SELECT count(*), k.last, t + 1000000 INTO k.token, k.since, k.expires FROM dlm.holds h WHERE h.key = k.key;
		END IF;
		k.many := EXISTS (SELECT FROM dlm.holds h WHERE h.key = k.key);
	END IF;
END $$;

-- Writes a key's row if it has changed.
CREATE OR REPLACE FUNCTION dlm.save_v1(before dlm.keys, k dlm.keys, t bigint, kept bigint) RETURNS void
LANGUAGE plpgsql AS $$
DECLARE
	ends bigint := t;
BEGIN
	IF k.owner IS NOT NULL THEN
		ends := k.expires;
	ELSIF k.many THEN
		SELECT max(h.expires) INTO ends FROM dlm.holds h WHERE h.key = k.key;
	END IF;
	k.stays := dlm.stays_v1(k.stays, t, greatest(ends - t, 0) + kept);
	IF k IS DISTINCT FROM before THEN
		UPDATE dlm.keys x SET
			last = k.last, head = k.head, stays = k.stays, waiting = k.waiting, many = k.many, mode = k.mode,
			permits = k.permits, owner = k.owner, token = k.token, ttl = k.ttl, since = k.since,
			expires = k.expires, manager = k.manager, party = k.party
		WHERE x.key = k.key;
	END IF;
END $$;

-- Deletes up to portion obsolete rows from each table, without waiting for locks. With
-- portion 20 for every tenth new key, it deletes keys twice as fast as they appear.
CREATE OR REPLACE FUNCTION dlm.sweep_v1(portion int) RETURNS void
LANGUAGE plpgsql SET enable_seqscan = off AS $$
DECLARE
	c bigint[] := string_to_array(current_setting('dlm_clock.bound', true), ',');
	t bigint := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
BEGIN
	BEGIN
		LOCK dlm.keys, dlm.holds, dlm.tickets, dlm.meta IN ROW EXCLUSIVE MODE NOWAIT;
	EXCEPTION WHEN lock_not_available THEN
		RETURN;
	END;
	DELETE FROM dlm.tickets WHERE ctid = ANY (ARRAY(
		SELECT s.ctid FROM dlm.tickets s WHERE s.dies <= t ORDER BY s.dies LIMIT portion FOR UPDATE SKIP LOCKED));
	-- After a second, no cached number of holders includes an expired row.
	DELETE FROM dlm.holds WHERE ctid = ANY (ARRAY(
		SELECT h.ctid FROM dlm.holds h WHERE h.expires <= t - 1000000 AND h.expires <= least(t, BOUND_TIME(h.ttl))
		ORDER BY h.expires LIMIT portion FOR UPDATE SKIP LOCKED));
	IF NOT EXISTS (SELECT FROM dlm.keys k WHERE k.stays <= t) THEN
		RETURN;
	END IF;
	PERFORM FROM dlm.meta m WHERE m.id = 1 FOR UPDATE SKIP LOCKED;
	IF FOUND THEN
		WITH gone AS (
			DELETE FROM dlm.keys WHERE key = ANY (ARRAY(
				SELECT k.key FROM dlm.keys k
				WHERE k.stays <= t AND (k.owner IS NULL OR k.expires <= least(t, BOUND_TIME(k.ttl)))
					AND NOT EXISTS (SELECT FROM dlm.tickets s WHERE s.key = k.key)
					AND NOT EXISTS (SELECT FROM dlm.holds h WHERE h.key = k.key)
				ORDER BY k.stays LIMIT portion FOR UPDATE OF k SKIP LOCKED))
			RETURNING last)
		UPDATE dlm.meta m SET floor = greatest(m.floor, (SELECT max(last) FROM gone))
		WHERE m.id = 1 AND EXISTS (SELECT FROM gone);
	END IF;
END $$;
