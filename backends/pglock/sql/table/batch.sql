-- Batches take comma-separated lists, and return the 1-based place of each entry that
-- succeeded. They skip contended keys and locked rows; the client sends those alone.

-- Grants free keys exclusively. It inserts new keys first and in order, and waits for
-- nothing afterwards, so batches cannot deadlock.
CREATE OR REPLACE FUNCTION dlm.acquire_many_v2(
	p_keys text, p_owners text, p_ttls text, p_managers text, p_parties text, p_kept bigint, OUT place bigint, OUT token bigint
) RETURNS SETOF record LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan SET lock_timeout = '100ms' AS $$
#variable_conflict use_column
DECLARE
	t      bigint;
	c      bigint[] := string_to_array(current_setting('dlm_clock.bound', true), ',');
	keys   text[] := string_to_array(p_keys, ',');
	owners text[] := string_to_array(p_owners, ',');
	ttls   text[] := string_to_array(p_ttls, ',');
	names  text[] := string_to_array(p_managers, ',');
	groups text[] := string_to_array(p_parties, ',');
	number bigint;
	floor  bigint;
	made   bytea[];
BEGIN
	PERFORM dlm.isolation_v1();
	LOCK dlm.keys IN ROW EXCLUSIVE MODE;
	t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
	number := dlm.number_v1(0, t);
	WITH asked AS MATERIALIZED (
		SELECT decode(u.key, 'hex') AS key, decode(u.owner, 'hex') AS owner, u.ttl::bigint AS ttl, coalesce(u.manager, '') AS manager,
			decode(nullif(u.party, ''), 'hex') AS party
		FROM unnest(keys, owners, ttls, names, groups) AS u(key, owner, ttl, manager, party)),
	fresh AS (
		INSERT INTO dlm.keys
		SELECT a.key, number, 0, dlm.stays_v1(0, t, a.ttl + p_kept), false, false, 0, 1, a.owner, number, a.ttl, t, t + a.ttl, a.manager,
			a.party
		FROM asked a WHERE NOT EXISTS (SELECT FROM dlm.keys x WHERE x.key = a.key) ORDER BY a.key
		ON CONFLICT DO NOTHING RETURNING key)
	SELECT array_agg(f.key) INTO made FROM fresh f;
	IF made IS NOT NULL THEN
		-- Any sweep that deleted the keys has committed its floor by now.
		SELECT m.floor INTO floor FROM dlm.meta m WHERE m.id = 1;
		-- As in acquire_v2, the rows are rewritten if a statement has waited.
		IF floor >= number OR (date_part('epoch', clock_timestamp()) * 1000000)::bigint > t + 10000 THEN
			t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
			number := dlm.number_v1(floor, t);
			UPDATE dlm.keys x SET
				last = number, token = number, stays = dlm.stays_v1(x.stays, t, x.ttl + p_kept), since = t, expires = t + x.ttl
			WHERE x.key = ANY (made);
		END IF;
		RETURN QUERY
		SELECT u.place, x.token
		FROM unnest(keys, owners) WITH ORDINALITY AS u(key, owner, place)
		JOIN dlm.keys x ON x.key = decode(u.key, 'hex') AND x.owner = decode(u.owner, 'hex')
		WHERE x.key = ANY (made);
		IF random() < 0.1 * cardinality(made) THEN
			PERFORM dlm.sweep_v1(greatest(20, 2 * cardinality(made)));
		END IF;
		IF cardinality(made) = cardinality(keys) THEN
			RETURN;
		END IF;
	END IF;
	t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
	RETURN QUERY
	WITH asked AS MATERIALIZED (
		SELECT decode(u.key, 'hex') AS key, decode(u.owner, 'hex') AS owner, u.ttl::bigint AS ttl, coalesce(u.manager, '') AS manager,
			decode(nullif(u.party, ''), 'hex') AS party, u.place
		FROM unnest(keys, owners, ttls, names, groups) WITH ORDINALITY AS u(key, owner, ttl, manager, party, place)),
	free AS MATERIALIZED (
		SELECT a.* FROM asked a JOIN dlm.keys x ON x.key = a.key
		WHERE NOT x.waiting AND NOT x.many AND (x.owner IS NULL OR x.expires <= least(t, BOUND_TIME(x.ttl)))
		FOR UPDATE OF x SKIP LOCKED)
	UPDATE dlm.keys x SET
		last = dlm.number_v1(x.last, t), token = dlm.number_v1(x.last, t),
		stays = dlm.stays_v1(x.stays, t, f.ttl + p_kept), mode = 0, permits = 1, owner = f.owner, ttl = f.ttl,
		since = t, expires = t + f.ttl, manager = f.manager, party = f.party
	FROM free f WHERE x.key = f.key
	RETURNING f.place, x.token;
END $$;

-- For clients of version 3 that run during an upgrade.
CREATE OR REPLACE FUNCTION dlm.acquire_many_v1(
	p_keys text, p_owners text, p_ttls text, p_managers text, p_kept bigint, OUT place bigint, OUT token bigint
) RETURNS SETOF record LANGUAGE sql AS $$
	SELECT * FROM dlm.acquire_many_v2(p_keys, p_owners, p_ttls, p_managers, '', p_kept)
$$;

-- Releases exclusive grants that have no waiters.
CREATE OR REPLACE FUNCTION dlm.release_many_v1(p_keys text, p_owners text, p_tokens text, p_kept bigint) RETURNS SETOF bigint
LANGUAGE plpgsql
SET enable_seqscan = off SET enable_bitmapscan = off SET plan_cache_mode = force_generic_plan SET lock_timeout = '4s' AS $$
#variable_conflict use_column
DECLARE
	t bigint;
BEGIN
	PERFORM dlm.isolation_v1();
	LOCK dlm.keys IN ROW EXCLUSIVE MODE;
	t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
	RETURN QUERY
	WITH asked AS MATERIALIZED (
		SELECT decode(u.key, 'hex') AS key, decode(u.owner, 'hex') AS owner, u.token::bigint AS token, u.place
		FROM unnest(string_to_array(p_keys, ','), string_to_array(p_owners, ','), string_to_array(p_tokens, ','))
			WITH ORDINALITY AS u(key, owner, token, place)),
	held AS MATERIALIZED (
		SELECT x.key, a.place FROM asked a JOIN dlm.keys x ON x.key = a.key AND x.owner = a.owner AND x.token = a.token
		WHERE x.expires > t AND NOT x.waiting
		FOR UPDATE OF x SKIP LOCKED)
	UPDATE dlm.keys x SET owner = NULL, stays = dlm.stays_v1(x.stays, t, p_kept)
	FROM held h WHERE x.key = h.key
	RETURNING h.place;
END $$;
