-- Returns a wait-for cycle in which this ticket is the youngest, as a list of owners and
-- keys that starts with it, or NULL. Tickets are ordered by number, then by key.
--
-- The search takes no locks and reads one snapshot. If two requests close a cycle
-- concurrently, the younger finds it when it refreshes its ticket.
CREATE OR REPLACE FUNCTION dlm.circle_v1(p_key bytea, p_ticket bigint, p_owner bytea, p_mode int, p_party bytea, t bigint)
RETURNS text LANGUAGE plpgsql STABLE SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
	-- The tickets visited, breadth first. froms has the index of each one's predecessor.
	keys    bytea[]  := ARRAY[p_key];
	tickets bigint[] := ARRAY[p_ticket];
	owners  bytea[]  := ARRAY[p_owner];
	modes   int[]    := ARRAY[p_mode];
	parties bytea[]  := ARRAY[p_party];
	froms   int[]    := ARRAY[0];
	r       record;
	n       int      := 0;
	circle  text;
BEGIN
	WHILE n < cardinality(keys) LOOP
		n := n + 1;
		-- A ticket waits for incompatible holders. A reader also waits for the last writer ahead of it.
		FOR r IN
			SELECT a.party, s.key, s.ticket, s.owner, s.mode
			FROM (
				SELECT x.party FROM dlm.keys x WHERE x.key = keys[n] AND x.owner IS NOT NULL AND x.expires > t
				UNION
				SELECT h.party FROM dlm.keys x JOIN dlm.holds h ON h.key = x.key
				WHERE x.key = keys[n] AND x.many AND (x.mode = 0 OR modes[n] = 0) AND h.expires > t
				UNION
				(SELECT q.party FROM dlm.tickets q
				WHERE modes[n] = 1 AND q.key = keys[n] AND q.ticket < tickets[n] AND q.mode = 0 AND q.expires > t AND q.party <> parties[n]
				ORDER BY q.ticket DESC LIMIT 1)) a
			LEFT JOIN dlm.tickets s ON s.party = a.party AND s.expires > t AND s.permits = 1 AND (s.ticket, s.key) < (p_ticket, p_key)
			WHERE a.party <> parties[n]
				AND (a.party = p_party OR s.ticket IS NOT NULL)
			ORDER BY a.party = p_party DESC, s.ticket LIMIT 1000
		LOOP
			IF r.party = p_party THEN
				WHILE n > 0 LOOP
					circle := concat_ws(',', encode(owners[n], 'hex') || ',' || encode(keys[n], 'hex'), circle);
					n := froms[n];
				END LOOP;
				RETURN circle;
			END IF;
			IF cardinality(keys) < 1000 AND NOT EXISTS (
				SELECT FROM unnest(keys, tickets) AS u(key, ticket) WHERE u.key = r.key AND u.ticket = r.ticket)
			THEN
				keys := keys || r.key;
				tickets := tickets || r.ticket;
				owners := owners || r.owner;
				modes := modes || r.mode::int;
				parties := parties || r.party;
				froms := froms || n;
			END IF;
		END LOOP;
	END LOOP;
	RETURN NULL;
END $$;
