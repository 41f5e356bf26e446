-- Table mode. Every function locks a key's row before it changes the key, and several
-- rows in key order. lock_timeout is below the time after which the client closes an
-- unresponsive connection, so that a stuck row does not drain the pool.
--
-- A function reads the time only after it has locked the tables that it writes, the key's
-- row and the caller's own rows. A time from before a wait can be older than that of the
-- key's last change. That looks like a clock that was set back, and would shorten a lease.
--
-- The clock may also have gained time. A client therefore puts its bound on the clock into
-- the setting dlm_clock.bound, which functions read as the array c. The bound gives a time
-- for each TTL; see boundTimeSQL in package pglock. A grant has ended once it has expired by
-- t and by that time. Older clients set no bound.

-- One row per key that is or was in use.
--
--   last     the latest token or ticket number
--   stays    when the row may be deleted
--   waiting  there may be tickets; none is below head
--   many     the holders are in holds, and all have this mode and permits
--   owner    the only, exclusive holder, which the remaining columns describe
--   party    the holder's identity for deadlock detection
--
-- While many is true, token, since and expires cache the number of holders; see open_v1.
CREATE TABLE IF NOT EXISTS dlm.keys (
	key     bytea    PRIMARY KEY,
	last    bigint   NOT NULL,
	head    bigint   NOT NULL,
	stays   bigint   NOT NULL,
	waiting boolean  NOT NULL,
	many    boolean  NOT NULL,
	mode    smallint NOT NULL,
	permits int      NOT NULL,
	owner   bytea,
	token   bigint   NOT NULL,
	ttl     bigint   NOT NULL,
	since   bigint   NOT NULL,
	expires bigint   NOT NULL,
	manager text     NOT NULL
) WITH (fillfactor = 50);
-- This takes the strongest lock, so it comes first. It waits for all running requests.
ALTER TABLE dlm.keys ADD COLUMN IF NOT EXISTS party bytea;
CREATE INDEX IF NOT EXISTS keys_stays ON dlm.keys (stays);

-- Holders of shared locks and semaphores.
CREATE TABLE IF NOT EXISTS dlm.holds (
	key     bytea  NOT NULL,
	owner   bytea  NOT NULL,
	token   bigint NOT NULL,
	ttl     bigint NOT NULL,
	since   bigint NOT NULL,
	expires bigint NOT NULL,
	manager text   NOT NULL,
	PRIMARY KEY (key, owner)
);
ALTER TABLE dlm.holds ADD COLUMN IF NOT EXISTS party bytea;
CREATE INDEX IF NOT EXISTS holds_expires ON dlm.holds (expires);
CREATE INDEX IF NOT EXISTS holds_key_expires ON dlm.holds (key, expires);

-- Waiters, in ticket order. An expired ticket is skipped, but keeps its place until dies.
CREATE TABLE IF NOT EXISTS dlm.tickets (
	key     bytea    NOT NULL,
	ticket  bigint   NOT NULL,
	owner   bytea    NOT NULL,
	mode    smallint NOT NULL,
	permits int      NOT NULL,
	ttl     bigint   NOT NULL,
	since   bigint   NOT NULL,
	life    bigint   NOT NULL,
	expires bigint   NOT NULL,
	dies    bigint   NOT NULL,
	manager text     NOT NULL,
	PRIMARY KEY (key, ticket)
);
ALTER TABLE dlm.tickets ADD COLUMN IF NOT EXISTS party bytea;
CREATE UNIQUE INDEX IF NOT EXISTS tickets_owner ON dlm.tickets (key, owner);
CREATE INDEX IF NOT EXISTS tickets_dies ON dlm.tickets (dies);
CREATE INDEX IF NOT EXISTS tickets_party ON dlm.tickets (party) WHERE party IS NOT NULL;
