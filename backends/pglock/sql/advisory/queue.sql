-- Notifies the head of the queue. If that is a reader, it notifies all readers up to the
-- first writer.
CREATE OR REPLACE FUNCTION dlm.adv_wake_v1(p_session bigint, p_number bigint) RETURNS void LANGUAGE plpgsql AS $$
DECLARE
	x     dlm.adv_tickets;
	woken boolean := false;
BEGIN
	FOR x IN SELECT * FROM dlm.adv_tickets s WHERE s.number = p_number ORDER BY s.ticket LOOP
		CONTINUE WHEN dlm.adv_dead_v1(p_session, x.session);
		EXIT WHEN x.mode = 0 AND woken;
		PERFORM pg_notify('dlm_s' || x.session, 'w ' || x.ticket);
		EXIT WHEN x.mode = 0;
		woken := true;
	END LOOP;
END $$;

-- Reports whether an incompatible ticket is ahead of p_ticket, or for ticket 0 whether
-- anybody waits. It deletes the dead tickets that it finds.
CREATE OR REPLACE FUNCTION dlm.adv_blocked_v1(
	p_session bigint, p_number bigint, p_ticket bigint, p_mode int, OUT blocked boolean, OUT swept boolean
) LANGUAGE plpgsql AS $$
DECLARE
	x dlm.adv_tickets;
BEGIN
	swept := false;
	LOOP
		IF p_ticket <> 0 AND p_mode = 1 THEN
			SELECT * INTO x FROM dlm.adv_tickets s WHERE s.number = p_number AND s.mode = 0 ORDER BY s.ticket LIMIT 1;
		ELSE
			SELECT * INTO x FROM dlm.adv_tickets s WHERE s.number = p_number ORDER BY s.ticket LIMIT 1;
		END IF;
		blocked := FOUND AND (p_ticket = 0 OR x.ticket < p_ticket);
		EXIT WHEN NOT blocked;
		EXIT WHEN NOT dlm.adv_dead_v1(p_session, x.session);
		DELETE FROM dlm.adv_tickets s WHERE s.number = p_number AND s.ticket = x.ticket;
		swept := true;
	END LOOP;
END $$;
