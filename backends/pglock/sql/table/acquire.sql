-- The general case of acquire_v2.
CREATE OR REPLACE FUNCTION dlm.acquire_slow_v2(
	p_key bytea, p_owner bytea, p_ttl bigint, p_manager text, p_mode int, p_permits int, p_life bigint, p_kept bigint, p_party bytea,
	OUT status int, OUT number bigint, OUT holder bytea, OUT remaining bigint, OUT place bigint, OUT ticket bigint
) LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off AS $$
DECLARE
	k       dlm.keys;
	before  dlm.keys;
	h       dlm.holds;
	mine    dlm.tickets;
	t       bigint;
	have    int;
	fresh   boolean := false;
	blocked boolean := false;
	c       bigint[] := string_to_array(current_setting('dlm_clock.bound', true), ',');
	circle  bytea;
BEGIN
	LOOP
		SELECT * INTO k FROM dlm.keys x WHERE x.key = p_key FOR UPDATE;
		EXIT WHEN FOUND;
		INSERT INTO dlm.keys VALUES (p_key, 0, 0, 0, false, false, 0, 1, NULL, 0, 0, 0, 0, '')
		ON CONFLICT DO NOTHING RETURNING * INTO k;
		IF FOUND THEN
			-- Any sweep that deleted the key has committed its floor by now.
			fresh := true;
			SELECT m.floor INTO k.last FROM dlm.meta m WHERE m.id = 1;
			EXIT;
		END IF;
	END LOOP;
	IF k.many OR k.waiting OR p_life > 0 OR p_mode <> 0 OR p_permits <> 1 THEN
		LOCK dlm.holds, dlm.tickets IN ROW EXCLUSIVE MODE;
	END IF;
	IF k.many THEN
		PERFORM FROM dlm.holds x WHERE x.key = p_key AND x.owner = p_owner FOR UPDATE;
	END IF;
	IF k.waiting THEN
		SELECT * INTO mine FROM dlm.tickets x WHERE x.key = p_key AND x.owner = p_owner FOR UPDATE;
	END IF;
	before := k;
	IF fresh THEN
		before.last := NULL; -- forces the write
	END IF;
	t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
	k := dlm.open_v1(k, t);

	-- A holder's repeated request is a renewal.
	IF k.owner = p_owner THEN
		IF p_mode <> 0 OR p_permits <> 1 THEN
			status := 4;
			RETURN;
		END IF;
		IF t + p_ttl > k.expires THEN
			k.expires := t + p_ttl;
			k.ttl := p_ttl;
		END IF;
		k.manager := p_manager;
		PERFORM dlm.save_v1(before, k, t, p_kept);
		status := 1;
		number := k.token;
		RETURN;
	ELSIF k.many THEN
		SELECT * INTO h FROM dlm.holds x WHERE x.key = p_key AND x.owner = p_owner;
		IF FOUND THEN
			IF k.mode <> p_mode OR k.permits <> p_permits AND least(k.permits, p_permits) = 1 THEN
				status := 4;
				RETURN;
			END IF;
			IF t + p_ttl > h.expires THEN
				h.expires := t + p_ttl;
				h.ttl := p_ttl;
			END IF;
			UPDATE dlm.holds x SET expires = h.expires, ttl = h.ttl, manager = p_manager
			WHERE x.key = p_key AND x.owner = p_owner;
			k := dlm.serve_v1(k, t, NULL);
			PERFORM dlm.save_v1(before, k, t, p_kept);
			status := 1;
			number := h.token;
			RETURN;
		END IF;
	END IF;

	-- Holders and waiters must agree on the limit.
	IF k.owner IS NOT NULL THEN
		have := 1;
	ELSIF k.many THEN
		have := k.permits;
	ELSIF k.waiting THEN
		SELECT x.permits INTO have FROM dlm.tickets x
		WHERE x.key = p_key AND x.ticket >= k.head AND x.owner <> p_owner AND x.expires > t ORDER BY x.ticket LIMIT 1;
	END IF;
	IF have IS DISTINCT FROM p_permits AND mine.dies > t AND least(mine.permits, p_permits) > 1 THEN
		p_permits := mine.permits; -- the key may have been resized
	END IF;
	IF have <> p_permits THEN
		PERFORM dlm.save_v1(before, k, t, p_kept);
		status := 3;
		number := have;
		RETURN;
	END IF;

	IF k.waiting THEN
		IF mine.dies <= t THEN
			DELETE FROM dlm.tickets x WHERE x.key = p_key AND x.ticket = mine.ticket;
			mine := NULL;
		ELSIF mine.ticket IS NOT NULL AND p_life > 0 THEN
			UPDATE dlm.tickets x SET
				mode = p_mode, permits = p_permits, ttl = p_ttl, life = p_life, expires = t + p_life, dies = t + 2 * p_life,
				manager = p_manager, party = p_party
			WHERE x.key = p_key AND x.ticket = mine.ticket;
		END IF;
		k := dlm.serve_v1(k, t, p_owner);
		t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint; -- it may have waited for a ticket
		IF mine.ticket IS NOT NULL THEN
			IF k.owner = p_owner THEN
				number := k.token;
			ELSIF k.many THEN
				SELECT x.token INTO number FROM dlm.holds x WHERE x.key = p_key AND x.owner = p_owner;
			END IF;
		ELSIF k.waiting THEN
			blocked := EXISTS (SELECT FROM dlm.tickets x WHERE x.key = p_key AND x.ticket >= k.head AND x.expires > t);
		END IF;
	END IF;
	IF number IS NULL AND mine.ticket IS NULL AND NOT blocked AND dlm.admits_v1(k, p_mode, p_permits) THEN
		k := dlm.grant_v2(k, p_owner, p_mode, p_permits, p_ttl, p_manager, p_party, t, t + p_ttl);
		number := k.last;
	END IF;
	IF number IS NOT NULL THEN
		status := 1;
	ELSE
		status := 2;
		number := 0;
		place := 0;
		IF mine.ticket IS NULL AND p_life > 0 THEN
			mine.ticket := dlm.number_v1(k.last, t);
			IF k.many AND k.since = k.last THEN
				k.since := mine.ticket; -- the cached number of holders stays valid
			END IF;
			k.last := mine.ticket;
			INSERT INTO dlm.tickets VALUES
				(p_key, k.last, p_owner, p_mode, p_permits, p_ttl, t, p_life, t + p_life, t + 2 * p_life, p_manager, p_party);
			IF NOT k.waiting THEN
				k.waiting := true;
				k.head := k.last;
			END IF;
		END IF;
		ticket := mine.ticket;
		IF ticket IS NOT NULL THEN
			SELECT count(*) INTO place FROM dlm.tickets x
			WHERE x.key = p_key AND x.ticket BETWEEN k.head AND mine.ticket AND x.expires > t;
		END IF;
		IF k.owner IS NOT NULL THEN
			holder := k.owner;
			number := k.token;
			h.expires := k.expires;
			h.ttl := k.ttl;
		ELSIF k.many THEN
			SELECT * INTO h FROM dlm.holds x WHERE x.key = p_key ORDER BY x.expires LIMIT 1;
			holder := h.owner;
			number := h.token;
		END IF;
		remaining := h.expires - t;
		IF remaining <= 0 THEN
			remaining := least(h.ttl, h.expires - least(t, BOUND_TIME(h.ttl)));
		END IF;
	END IF;
	PERFORM dlm.save_v1(before, k, t, p_kept);
	IF status = 2 AND p_life > 0 AND p_party IS NOT NULL AND p_permits = 1 THEN
		SELECT convert_to(dlm.circle_v1(p_key, ticket, p_owner, p_mode, p_party, t), 'UTF8') INTO circle;
		IF circle IS NOT NULL THEN
			DELETE FROM dlm.tickets x WHERE x.key = p_key AND x.ticket = mine.ticket;
			before := k;
			k := dlm.serve_v1(k, t, NULL);
			PERFORM dlm.save_v1(before, k, t, p_kept);
			status := 5;
			holder := circle;
		END IF;
	END IF;
	IF random() < (CASE WHEN fresh THEN 0.1 ELSE 0.05 END) THEN
		PERFORM dlm.sweep_v1(20);
	END IF;
END $$;

-- Grants the key. Otherwise it creates or refreshes a ticket, unless p_life is 0. Status:
--
--   1  granted; number is the token
--   2  held; number is the token of holder, if any
--   3  in use with another limit, which is in number
--   4  the owner holds the key in another mode or with another limit
--   5  deadlock; holder is the cycle, and the ticket is deleted
CREATE OR REPLACE FUNCTION dlm.acquire_v2(
	p_key bytea, p_owner bytea, p_ttl bigint, p_manager text, p_mode int, p_permits int, p_life bigint, p_kept bigint, p_party bytea,
	OUT status int, OUT number bigint, OUT holder bytea, OUT remaining bigint, OUT place bigint, OUT ticket bigint
) LANGUAGE plpgsql SET enable_seqscan = off SET lock_timeout = '4s' AS $$
DECLARE
	t     bigint;
	floor bigint;
	k     dlm.keys;
	made  bigint;
	circle bytea;
BEGIN
	IF current_setting('transaction_isolation') <> 'read committed' THEN
		PERFORM dlm.isolation_v1();
	END IF;
	LOCK dlm.keys IN ROW EXCLUSIVE MODE;
	-- Fast paths for exclusive locks: a new key, a free key, and a new waiter.
	IF p_mode = 0 AND p_permits = 1 THEN
		SELECT * INTO k FROM dlm.keys x WHERE x.key = p_key FOR UPDATE;
		t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
		IF NOT FOUND THEN
			number := dlm.number_v1(0, t);
			INSERT INTO dlm.keys VALUES (p_key, number, 0, dlm.stays_v1(0, t, p_ttl + p_kept), false, false, 0, 1,
				p_owner, number, p_ttl, t, t + p_ttl, p_manager, p_party)
			ON CONFLICT DO NOTHING;
			IF FOUND THEN
				status := 1;
				-- Any sweep that deleted the key has committed its floor by now.
				SELECT m.floor INTO floor FROM dlm.meta m WHERE m.id = 1;
				-- A row cannot be locked before it exists, so it is rewritten if a statement has waited.
				IF floor >= number OR (date_part('epoch', clock_timestamp()) * 1000000)::bigint > t + 1000 THEN
					t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
					number := dlm.number_v1(floor, t);
					UPDATE dlm.keys x SET
						last = number, token = number, stays = dlm.stays_v1(x.stays, t, p_ttl + p_kept), since = t, expires = t + p_ttl
					WHERE x.key = p_key;
				END IF;
				IF random() < 0.1 THEN
					PERFORM dlm.sweep_v1(20);
				END IF;
				RETURN;
			END IF;
		ELSIF NOT k.waiting AND NOT k.many AND k.owner IS NULL THEN
			status := 1;
			number := dlm.number_v1(k.last, t);
			UPDATE dlm.keys x SET
				last = number, token = number, stays = dlm.stays_v1(x.stays, t, p_ttl + p_kept), mode = 0, permits = 1,
				owner = p_owner, ttl = p_ttl, since = t, expires = t + p_ttl, manager = p_manager, party = p_party
			WHERE x.key = p_key;
			RETURN;
		ELSIF p_life > 0 AND k.owner <> p_owner THEN
			LOCK dlm.tickets IN ROW EXCLUSIVE MODE;
			t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
			IF k.expires > t AND k.expires - t <= k.ttl THEN
				made := dlm.number_v1(k.last, t);
				INSERT INTO dlm.tickets
				VALUES (p_key, made, p_owner, 0, 1, p_ttl, t, p_life, t + p_life, t + 2 * p_life, p_manager, p_party)
				ON CONFLICT DO NOTHING;
				IF FOUND THEN
					place := 1;
					IF k.waiting THEN
						SELECT count(*) + 1 INTO place FROM dlm.tickets x
						WHERE x.key = p_key AND x.ticket >= k.head AND x.ticket < made AND x.expires > t;
					ELSE
						k.head := made;
					END IF;
					UPDATE dlm.keys x SET
						last = made, head = k.head, waiting = true,
						stays = dlm.stays_v1(x.stays, t, x.expires - t + p_kept)
					WHERE x.key = p_key;
					status := 2;
					ticket := made;
					number := k.token;
					holder := k.owner;
					remaining := k.expires - t;
					IF p_party IS NOT NULL THEN
						SELECT convert_to(dlm.circle_v1(p_key, made, p_owner, 0, p_party, t), 'UTF8') INTO circle;
						IF circle IS NOT NULL THEN
							DELETE FROM dlm.tickets x WHERE x.key = p_key AND x.ticket = made;
							status := 5;
							holder := circle;
						END IF;
					END IF;
					IF random() < 0.05 THEN
						PERFORM dlm.sweep_v1(20);
					END IF;
					RETURN;
				END IF;
			END IF;
		END IF;
	END IF;
	SELECT * INTO status, number, holder, remaining, place, ticket
	FROM dlm.acquire_slow_v2(p_key, p_owner, p_ttl, p_manager, p_mode, p_permits, p_life, p_kept, p_party);
END $$;

-- Changes the limit from p_from to p_permits, unless the owner already holds or waits.
-- Then it acts as acquire_v2.
CREATE OR REPLACE FUNCTION dlm.resize_v1(
	p_key bytea, p_owner bytea, p_ttl bigint, p_manager text, p_mode int, p_permits int, p_life bigint, p_kept bigint, p_party bytea,
	p_from int, OUT status int, OUT number bigint, OUT holder bytea, OUT remaining bigint, OUT place bigint, OUT ticket bigint
) LANGUAGE plpgsql SET enable_seqscan = off SET enable_bitmapscan = off SET lock_timeout = '4s' AS $$
DECLARE
	k    dlm.keys;
	t    bigint;
	have int;
BEGIN
	PERFORM dlm.isolation_v1();
	LOCK dlm.keys, dlm.holds, dlm.tickets IN ROW EXCLUSIVE MODE;
	SELECT * INTO k FROM dlm.keys x WHERE x.key = p_key FOR UPDATE;
	IF FOUND THEN
		t := (date_part('epoch', clock_timestamp()) * 1000000)::bigint;
		k := dlm.open_v1(k, t);
		IF k.many THEN
			have := k.permits;
		ELSIF k.owner IS NULL AND k.waiting THEN
			SELECT x.permits INTO have FROM dlm.tickets x
			WHERE x.key = p_key AND x.ticket >= k.head AND x.expires > t ORDER BY x.ticket LIMIT 1;
		END IF;
		IF have = p_from
			AND NOT EXISTS (SELECT FROM dlm.holds x WHERE x.key = p_key AND x.owner = p_owner)
			AND NOT EXISTS (SELECT FROM dlm.tickets x WHERE x.key = p_key AND x.owner = p_owner AND x.dies > t)
		THEN
			UPDATE dlm.keys x SET permits = p_permits WHERE x.key = p_key;
			UPDATE dlm.tickets x SET permits = p_permits WHERE x.key = p_key AND x.permits = p_from;
		END IF;
	END IF;
	SELECT * INTO status, number, holder, remaining, place, ticket
	FROM dlm.acquire_slow_v2(p_key, p_owner, p_ttl, p_manager, p_mode, p_permits, p_life, p_kept, p_party);
END $$;

-- For clients of version 3 that run during an upgrade.
CREATE OR REPLACE FUNCTION dlm.acquire_v1(
	p_key bytea, p_owner bytea, p_ttl bigint, p_manager text, p_mode int, p_permits int, p_life bigint, p_kept bigint,
	OUT status int, OUT number bigint, OUT holder bytea, OUT remaining bigint, OUT place bigint, OUT ticket bigint
) LANGUAGE sql AS $$
	SELECT * FROM dlm.acquire_v2(p_key, p_owner, p_ttl, p_manager, p_mode, p_permits, p_life, p_kept, NULL)
$$;
