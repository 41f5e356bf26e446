-- The body of release_v1.
CREATE OR REPLACE FUNCTION dlm.release_slow_v1(p_key bytea, p_owner bytea, p_token bigint, p_kept bigint) RETURNS int
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
	k      dlm.keys;
	before dlm.keys;
	held   bigint;
	t      bigint;
BEGIN
	LOCK dlm.keys IN ROW EXCLUSIVE MODE;
	SELECT * INTO k FROM dlm.keys x WHERE x.key = p_key FOR UPDATE;
	IF NOT FOUND THEN
		RETURN CASE WHEN p_token = 0 THEN 1 ELSE 0 END;
	END IF;
	IF k.many OR k.waiting THEN
		LOCK dlm.holds, dlm.tickets IN ROW EXCLUSIVE MODE;
	END IF;
	IF k.many THEN
		PERFORM FROM dlm.holds x WHERE x.key = p_key AND x.owner = p_owner FOR UPDATE;
	END IF;
	IF k.waiting AND p_token = 0 THEN
		PERFORM FROM dlm.tickets x WHERE x.key = p_key AND x.owner = p_owner FOR UPDATE;
	END IF;
	before := k;
	t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
	k := dlm.open_v1(k, t);
	IF k.owner = p_owner THEN
		held := k.token;
	ELSIF k.many THEN
		SELECT x.token INTO held FROM dlm.holds x WHERE x.key = p_key AND x.owner = p_owner;
	END IF;
	IF p_token <> 0 AND held IS DISTINCT FROM p_token THEN
		PERFORM dlm.save_v1(before, k, t, p_kept);
		RETURN CASE WHEN k.owner IS NOT NULL OR k.many THEN 2 ELSE 0 END;
	END IF;
	IF k.owner = p_owner THEN
		k.owner := NULL;
	ELSIF held IS NOT NULL THEN
		DELETE FROM dlm.holds x WHERE x.key = p_key AND x.owner = p_owner;
		k.token := k.token - FOUND::int;
		k.many := EXISTS (SELECT FROM dlm.holds x WHERE x.key = p_key);
	END IF;
	IF p_token = 0 AND k.waiting THEN
		DELETE FROM dlm.tickets x WHERE x.key = p_key AND x.owner = p_owner;
	END IF;
	k := dlm.serve_v1(k, t, NULL);
	PERFORM dlm.save_v1(before, k, t, p_kept);
	RETURN 1;
END $$;

-- Releases a grant, or with token 0 the owner's grant or ticket, and serves the queue.
-- Returns 1. If the grant is gone, it returns 2 if others hold the key, or else 0.
CREATE OR REPLACE FUNCTION dlm.release_v1(p_key bytea, p_owner bytea, p_token bigint, p_kept bigint) RETURNS int
LANGUAGE plpgsql SET lock_timeout = '4s' AS $$
BEGIN
	PERFORM dlm.isolation_v1();
	RETURN dlm.release_slow_v1(p_key, p_owner, p_token, p_kept);
END $$;

-- Makes an exclusive grant shared and serves the queue. Returns as release_v1 does, or 4
-- for a semaphore.
CREATE OR REPLACE FUNCTION dlm.downgrade_v1(p_key bytea, p_owner bytea, p_token bigint, p_kept bigint) RETURNS int
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET lock_timeout = '4s' AS $$
DECLARE
	k      dlm.keys;
	before dlm.keys;
	held   bigint;
	t      bigint;
BEGIN
	PERFORM dlm.isolation_v1();
	LOCK dlm.keys IN ROW EXCLUSIVE MODE;
	SELECT * INTO k FROM dlm.keys x WHERE x.key = p_key FOR UPDATE;
	IF NOT FOUND THEN
		RETURN 0;
	END IF;
	LOCK dlm.holds, dlm.tickets IN ROW EXCLUSIVE MODE;
	before := k;
	t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
	k := dlm.open_v1(k, t);
	IF k.owner = p_owner THEN
		held := k.token;
	ELSIF k.many THEN
		SELECT x.token INTO held FROM dlm.holds x WHERE x.key = p_key AND x.owner = p_owner;
	END IF;
	IF held IS DISTINCT FROM p_token THEN
		PERFORM dlm.save_v1(before, k, t, p_kept);
		RETURN CASE WHEN k.owner IS NOT NULL OR k.many THEN 2 ELSE 0 END;
	END IF;
	IF k.owner = p_owner THEN
		INSERT INTO dlm.holds VALUES (p_key, k.owner, k.token, k.ttl, k.since, k.expires, k.manager, k.party);
		k.owner := NULL;
		k.many := true;
		k.expires := 0; -- no cached number of holders
		k.mode := 1;
		k.permits := 1;
	ELSIF k.mode = 0 THEN
		RETURN 4;
	END IF;
	k := dlm.serve_v1(k, t, NULL);
	PERFORM dlm.save_v1(before, k, t, p_kept);
	RETURN 1;
END $$;

-- Removes the grant with a token, or all grants with token 0, and serves the queue.
CREATE OR REPLACE FUNCTION dlm.force_v1(p_key bytea, p_token bigint, p_kept bigint)
RETURNS TABLE (owner bytea, token bigint, mode int, ttl bigint, held bigint, remaining bigint)
LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET lock_timeout = '4s' AS $$
#variable_conflict use_column
DECLARE
	k      dlm.keys;
	before dlm.keys;
	h      dlm.holds;
	t      bigint;
BEGIN
	PERFORM dlm.isolation_v1();
	LOCK dlm.keys IN ROW EXCLUSIVE MODE;
	SELECT * INTO k FROM dlm.keys x WHERE x.key = p_key FOR UPDATE;
	IF NOT FOUND THEN
		RETURN;
	END IF;
	IF k.many OR k.waiting THEN
		LOCK dlm.holds, dlm.tickets IN ROW EXCLUSIVE MODE;
		PERFORM FROM dlm.holds x WHERE x.key = p_key AND (p_token = 0 OR x.token = p_token) FOR UPDATE;
	END IF;
	before := k;
	t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
	k := dlm.open_v1(k, t);
	IF k.owner IS NOT NULL AND (p_token = 0 OR k.token = p_token) THEN
		RETURN QUERY SELECT k.owner, k.token, 0, k.ttl, t - k.since, greatest(k.expires - t, 0);
		PERFORM dlm.tell_v1(k.manager, 'l', 0, k.token, k.ttl, 0, k.owner, p_key);
		k.owner := NULL;
	END IF;
	IF k.many THEN
		FOR h IN SELECT * FROM dlm.holds x WHERE x.key = p_key AND (p_token = 0 OR x.token = p_token) ORDER BY x.token LOOP
			RETURN QUERY SELECT h.owner, h.token, k.mode::int, h.ttl, t - h.since, greatest(h.expires - t, 0);
			PERFORM dlm.tell_v1(h.manager, 'l', 0, h.token, h.ttl, k.mode, h.owner, p_key);
			DELETE FROM dlm.holds x WHERE x.key = p_key AND x.owner = h.owner;
			k.token := k.token - FOUND::int;
		END LOOP;
		k.many := EXISTS (SELECT FROM dlm.holds x WHERE x.key = p_key);
	END IF;
	k := dlm.serve_v1(k, t, NULL);
	PERFORM dlm.save_v1(before, k, t, p_kept);
END $$;
