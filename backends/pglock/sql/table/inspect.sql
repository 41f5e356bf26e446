-- Lists the holders ('h') and waiters ('w') of up to p_limit keys in use. The keys are
-- from p_from on, after p_after, and before p_to unless that is NULL.
CREATE OR REPLACE FUNCTION dlm.list_v1(p_from bytea, p_to bytea, p_after bytea, p_limit bigint)
RETURNS TABLE (
	key bytea, what text, number bigint, owner bytea, mode int, permits int, ttl bigint, age bigint, remaining bigint
) LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET enable_hashjoin = off
SET enable_mergejoin = off SET jit = off AS $$
#variable_conflict use_column
DECLARE
	c bigint[] := string_to_array(current_setting('dlm_clock.bound', true), ',');
	t bigint;
BEGIN
	-- The function is volatile, so that its snapshot is also taken after this wait.
	LOCK dlm.keys, dlm.holds, dlm.tickets IN ACCESS SHARE MODE;
	t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
	-- No UTF-8 key starts with ff. OFFSET 0 keeps the planner from hashing a whole table.
	RETURN QUERY
	WITH used AS (
		SELECT x.* FROM dlm.keys x
		WHERE x.key >= p_from AND x.key < coalesce(p_to, decode('ff', 'hex')) AND x.key > p_after AND (
			x.owner IS NOT NULL AND x.expires > least(t, BOUND_TIME(x.ttl))
			OR x.many AND EXISTS (
				SELECT FROM dlm.holds h WHERE h.key = x.key AND h.expires > least(t, BOUND_TIME(h.ttl)) OFFSET 0)
			OR x.waiting AND EXISTS (SELECT FROM dlm.tickets s WHERE s.key = x.key AND s.expires > t OFFSET 0))
		ORDER BY x.key LIMIT p_limit)
	SELECT x.key, 'h', x.token, x.owner, x.mode::int, x.permits, x.ttl, t - x.since, least(greatest(x.expires - t, 1), x.ttl)
	FROM used x WHERE x.owner IS NOT NULL AND x.expires > least(t, BOUND_TIME(x.ttl))
	UNION ALL
	SELECT x.key, 'h', h.token, h.owner, x.mode::int, x.permits, h.ttl, t - h.since, least(greatest(h.expires - t, 1), h.ttl)
	FROM used x JOIN dlm.holds h ON h.key = x.key
	WHERE x.many AND h.expires > least(t, BOUND_TIME(h.ttl))
	UNION ALL
	SELECT s.key, 'w', s.ticket, s.owner, s.mode::int, s.permits, s.ttl, t - s.since, least(s.expires - t, s.life)
	FROM used x JOIN dlm.tickets s ON s.key = x.key WHERE x.waiting AND s.expires > t
	ORDER BY 1, 2, 3;
END $$;
