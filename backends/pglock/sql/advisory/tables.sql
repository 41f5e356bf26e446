-- Advisory mode. A key's lock is the advisory lock on its number, a hash of the key. The
-- tables record holders and the queue; mutual exclusion does not depend on them. A crash
-- empties them, as it ends all sessions.

-- Tokens and ticket numbers.
CREATE SEQUENCE IF NOT EXISTS dlm.adv_numbers MAXVALUE 9007199254740991;

CREATE UNLOGGED TABLE IF NOT EXISTS dlm.adv_holds (
	number  bigint   NOT NULL,
	token   bigint   NOT NULL,
	key     bytea    NOT NULL,
	owner   bytea    NOT NULL,
	mode    smallint NOT NULL,
	session bigint   NOT NULL,
	pid     int      NOT NULL,
	since   bigint   NOT NULL,
	PRIMARY KEY (number, token)
);

CREATE UNLOGGED TABLE IF NOT EXISTS dlm.adv_tickets (
	number  bigint   NOT NULL,
	ticket  bigint   NOT NULL,
	key     bytea    NOT NULL,
	owner   bytea    NOT NULL,
	mode    smallint NOT NULL,
	session bigint   NOT NULL,
	since   bigint   NOT NULL,
	PRIMARY KEY (number, ticket)
);

-- Requests write tickets before holds. The same order here avoids a deadlock.
CREATE INDEX IF NOT EXISTS adv_tickets_exclusive ON dlm.adv_tickets (number, ticket) WHERE mode = 0;
CREATE INDEX IF NOT EXISTS adv_tickets_key ON dlm.adv_tickets (key);
CREATE INDEX IF NOT EXISTS adv_holds_key ON dlm.adv_holds (key);
