-- Renews grants in key order. Returns a status for each, as release_v1 does, in the
-- order of the arguments. A call without tokens does nothing; clients use it to lock the
-- rows in earlier revisions.
--
-- Status 6 says that a grant has expired by the clock, but not by the client's bound. Either the
-- request is late, or the clock has just been set forward. Renewing in the first case would
-- block the key for a holder that has given up. The client knows which when it repeats.
-- A grant is renewed if the gain that the client already knows explains its expiry.
--
-- Clients read the revision of all function bodies from the source of this one. A mark in
-- a table would survive when the SQL of an older release replaces them.
CREATE OR REPLACE FUNCTION dlm.extend_v1(
	p_keys text[], p_owners text[], p_tokens text[], p_ttls text[], p_kept bigint
) RETURNS int[] LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET lock_timeout = '4s' AS $$
DECLARE
	revision CONSTANT int := 4;

	c       bigint[] := string_to_array(current_setting('dlm_clock.bound', true), ',');
	r       record;
	k       dlm.keys;
	t       bigint;
	shared  boolean;
	answers int[] := array_fill(0, ARRAY[cardinality(p_keys)]);
	unsaved dlm.keys; -- a key with many holders is saved once, after the last of them
BEGIN
	IF cardinality(p_tokens) = 0 THEN
		RETURN answers;
	END IF;
	PERFORM dlm.isolation_v1();
	LOCK dlm.keys IN ROW EXCLUSIVE MODE;
	SELECT bool_or(locked.many) INTO shared FROM (
		SELECT x.many FROM dlm.keys x WHERE x.key = ANY (ARRAY(SELECT decode(u, 'hex') FROM unnest(p_keys) u))
		ORDER BY x.key FOR UPDATE) locked;
	IF shared THEN
		LOCK dlm.holds IN ROW EXCLUSIVE MODE;
		PERFORM FROM unnest(p_keys, p_owners) AS u(key, owner), LATERAL (
			SELECT FROM dlm.holds x WHERE x.key = decode(u.key, 'hex') AND x.owner = decode(u.owner, 'hex') FOR UPDATE) locked;
	END IF;
	t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
	FOR r IN
		SELECT decode(u.key, 'hex') AS key, decode(u.owner, 'hex') AS owner, u.token::bigint AS token, u.ttl::bigint AS ttl, u.n
		FROM unnest(p_keys, p_owners, p_tokens, p_ttls) WITH ORDINALITY AS u(key, owner, token, ttl, n) ORDER BY 1, 5
	LOOP
		IF unsaved.key <> r.key THEN
			PERFORM dlm.save_v1(unsaved, unsaved, t, p_kept);
			unsaved := NULL;
		END IF;
		UPDATE dlm.keys x SET
			ttl = CASE WHEN t + r.ttl >= least(x.expires, t + x.ttl) THEN r.ttl ELSE x.ttl END,
			expires = greatest(t + r.ttl, least(x.expires, t + x.ttl)),
			stays = dlm.stays_v1(x.stays, t, greatest(r.ttl, least(x.expires - t, x.ttl)) + p_kept)
		WHERE x.key = r.key AND x.owner = r.owner AND x.token = r.token
			AND x.expires > t - coalesce(c[1] - BOUND_TIME(x.ttl), 0);
		IF FOUND THEN
			answers[r.n] := 1;
			CONTINUE;
		END IF;
		SELECT * INTO k FROM dlm.keys x WHERE x.key = r.key;
		IF NOT FOUND THEN
			CONTINUE;
		ELSIF k.owner = r.owner AND k.token = r.token AND k.expires > BOUND_TIME(k.ttl) THEN
			answers[r.n] := 6;
		ELSIF k.owner IS NOT NULL AND k.expires > t THEN
			answers[r.n] := 2;
		ELSIF k.many THEN
			UPDATE dlm.holds x SET
				ttl = CASE WHEN t + r.ttl >= least(x.expires, t + x.ttl) THEN r.ttl ELSE x.ttl END,
				expires = greatest(t + r.ttl, least(x.expires, t + x.ttl))
			WHERE x.key = r.key AND x.owner = r.owner AND x.token = r.token
				AND x.expires > t - coalesce(c[1] - BOUND_TIME(x.ttl), 0);
			IF FOUND THEN
				answers[r.n] := 1;
				unsaved := k;
			ELSIF EXISTS (
				SELECT FROM dlm.holds x WHERE x.key = r.key AND x.owner = r.owner AND x.token = r.token AND x.expires > BOUND_TIME(x.ttl))
			THEN
				answers[r.n] := 6;
			ELSIF EXISTS (SELECT FROM dlm.holds x WHERE x.key = r.key AND x.expires > t) THEN
				answers[r.n] := 2;
			END IF;
		END IF;
	END LOOP;
	IF unsaved.key IS NOT NULL THEN
		PERFORM dlm.save_v1(unsaved, unsaved, t, p_kept);
	END IF;
	RETURN answers;
END $$;
