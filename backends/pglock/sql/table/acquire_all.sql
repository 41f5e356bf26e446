-- Grants all keys exclusively, or none. It takes comma-separated lists. It returns a row
-- for each key with its 1-based place, or one row for the first refusal. The status is
-- that of acquire_v2.
CREATE OR REPLACE FUNCTION dlm.acquire_all_v1(
	p_keys text, p_owners text, p_ttls text, p_parties text, p_manager text, p_kept bigint,
	OUT place bigint, OUT status int, OUT number bigint, OUT holder bytea, OUT remaining bigint
) RETURNS SETOF record LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET lock_timeout = '4s' AS $$
#variable_conflict use_column
DECLARE
	r      record;
	k      dlm.keys;
	before dlm.keys;
	t      bigint;
	made   bytea[]  := '{}';
	mine   bigint[] := '{}';
	ends   bigint; -- the first expiry among mine
BEGIN
	PERFORM dlm.isolation_v1();
	LOCK dlm.keys IN ROW EXCLUSIVE MODE;
	FOR r IN
		SELECT decode(u.key, 'hex') AS key, decode(u.owner, 'hex') AS owner, u.n
		FROM unnest(string_to_array(p_keys, ','), string_to_array(p_owners, ',')) WITH ORDINALITY AS u(key, owner, n)
		ORDER BY 1
	LOOP
		LOOP
			SELECT * INTO k FROM dlm.keys x WHERE x.key = r.key FOR UPDATE;
			EXIT WHEN FOUND;
			INSERT INTO dlm.keys VALUES (r.key, 0, 0, 0, false, false, 0, 1, NULL, 0, 0, 0, 0, '') ON CONFLICT DO NOTHING;
			IF FOUND THEN
				-- Any sweep that deleted the key has committed its floor by now.
				UPDATE dlm.keys x SET last = m.floor FROM dlm.meta m WHERE x.key = r.key AND m.id = 1 RETURNING x.* INTO k;
				made := made || r.key;
				EXIT;
			END IF;
		END LOOP;
		IF k.many OR k.waiting THEN
			LOCK dlm.holds, dlm.tickets IN ROW EXCLUSIVE MODE;
		END IF;
		t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
		before := k;
		k := dlm.open_v1(k, t);
		status := 1;
		IF k.owner = r.owner THEN
			mine := mine || r.n;
			IF k.expires > t THEN -- or else only the client's bound keeps it, and that does not advance
				ends := least(ends, k.expires);
			END IF;
		ELSIF k.owner IS NOT NULL THEN
			status := 2;
			number := k.token;
			holder := k.owner;
			remaining := greatest(k.expires - t, 0);
		ELSIF k.many THEN
			IF EXISTS (SELECT FROM dlm.holds x WHERE x.key = r.key AND x.owner = r.owner) THEN
				status := 4;
			ELSIF k.permits <> 1 THEN
				status := 3;
				number := k.permits;
			ELSE
				status := 2;
				SELECT x.owner, x.token, greatest(x.expires - t, 0) INTO holder, number, remaining
				FROM dlm.holds x WHERE x.key = r.key ORDER BY x.expires LIMIT 1;
			END IF;
		ELSIF k.waiting THEN
			UPDATE dlm.tickets x SET expires = t + x.life, dies = t + 2 * x.life WHERE x.key = r.key AND x.expires - t > x.life;
			SELECT x.permits INTO number FROM dlm.tickets x
			WHERE x.key = r.key AND x.ticket >= k.head AND x.expires > t ORDER BY x.ticket LIMIT 1;
			IF number = 1 THEN
				status := 2;
				number := 0;
			ELSIF number > 1 THEN
				status := 3;
			END IF;
		END IF;
		IF status <> 1 THEN
			-- Keep the corrections for a clock that was set back.
			PERFORM dlm.save_v1(before, k, t, p_kept);
			DELETE FROM dlm.keys x WHERE x.key = ANY (made);
			place := r.n;
			RETURN NEXT;
			RETURN;
		END IF;
	END LOOP;
	t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
	IF ends <= t THEN
		-- A grant of the caller expired during the wait for a later key. All rows are locked now.
		RETURN QUERY SELECT * FROM dlm.acquire_all_v1(p_keys, p_owners, p_ttls, p_parties, p_manager, p_kept);
		RETURN;
	END IF;
	RETURN QUERY
	WITH asked AS MATERIALIZED (
		SELECT decode(u.key, 'hex') AS key, decode(u.owner, 'hex') AS owner, u.ttl::bigint AS ttl, u.n, u.n = ANY (mine) AS renewed,
			decode(nullif(u.party, ''), 'hex') AS party
		FROM unnest(string_to_array(p_keys, ','), string_to_array(p_owners, ','), string_to_array(p_ttls, ','), string_to_array(p_parties, ','))
			WITH ORDINALITY AS u(key, owner, ttl, party, n))
	UPDATE dlm.keys x SET
		last = CASE WHEN a.renewed THEN x.last ELSE dlm.number_v1(x.last, t) END,
		token = CASE WHEN a.renewed THEN x.token ELSE dlm.number_v1(x.last, t) END,
		since = CASE WHEN a.renewed THEN x.since ELSE t END,
		ttl = CASE WHEN a.renewed AND t + a.ttl < least(x.expires, t + x.ttl) THEN x.ttl ELSE a.ttl END,
		expires = CASE WHEN a.renewed THEN greatest(t + a.ttl, least(x.expires, t + x.ttl)) ELSE t + a.ttl END,
		stays = dlm.stays_v1(x.stays, t, CASE WHEN a.renewed THEN greatest(a.ttl, least(x.expires - t, x.ttl)) ELSE a.ttl END + p_kept),
		many = false, mode = 0, permits = 1, owner = a.owner, manager = p_manager,
		party = CASE WHEN a.renewed THEN x.party ELSE a.party END
	FROM asked a WHERE x.key = a.key
	RETURNING a.n, 1, x.token, NULL::bytea, NULL::bigint;
	IF cardinality(made) > 0 AND random() < 0.1 * cardinality(made) THEN
		PERFORM dlm.sweep_v1(greatest(20, 2 * cardinality(made)));
	END IF;
END $$;
