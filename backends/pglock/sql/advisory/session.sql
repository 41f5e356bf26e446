-- Raises DL002 if a pooler has moved the client to another session.
CREATE OR REPLACE FUNCTION dlm.adv_claim_v1(p_session bigint) RETURNS void LANGUAGE plpgsql AS $$
BEGIN
	IF current_setting('dlm_adv.session', true) IS DISTINCT FROM p_session::text THEN
		RAISE EXCEPTION 'dlm: the session is not the one that the backend has begun' USING ERRCODE = 'DL002';
	END IF;
END $$;

-- Reports whether another session has ended. A live session holds the advisory lock on
-- its own number. The probe is shared, so that two probes do not conflict.
CREATE OR REPLACE FUNCTION dlm.adv_dead_v1(p_session bigint, p_other bigint) RETURNS boolean LANGUAGE plpgsql AS $$
BEGIN
	RETURN p_other <> p_session AND pg_try_advisory_xact_lock_shared(p_other);
END $$;

-- Deletes the rows of dead sessions, without waiting for locks.
CREATE OR REPLACE FUNCTION dlm.adv_sweep_v1(p_session bigint) RETURNS int LANGUAGE plpgsql AS $$
DECLARE
	dead bigint[];
BEGIN
	dead := ARRAY(
		SELECT d.session
		FROM (SELECT x.session FROM dlm.adv_holds x UNION SELECT s.session FROM dlm.adv_tickets s) d
		WHERE dlm.adv_dead_v1(p_session, d.session));
	IF cardinality(dead) > 0 THEN
		DELETE FROM dlm.adv_holds WHERE ctid = ANY (ARRAY(
			SELECT x.ctid FROM dlm.adv_holds x WHERE x.session = ANY (dead) FOR UPDATE SKIP LOCKED));
		DELETE FROM dlm.adv_tickets WHERE ctid = ANY (ARRAY(
			SELECT s.ctid FROM dlm.adv_tickets s WHERE s.session = ANY (dead) FOR UPDATE SKIP LOCKED));
	END IF;
	RETURN 1;
END $$;
