package sqlitelock

const (
	// applicationID marks the files of this package: "dlmL".
	applicationID = 0x646c6d4c
	// schemaVersion is the file's user_version, which is only checked on open. A
	// version that changes the meaning of the tables must also change how meta.boot
	// is written, to stop older processes that have the file open.
	schemaVersion = 2
)

// All times are readings of the clock of the boot that meta names.
//
// A row of holds is a grant. expires - renewed is the length of its last lease.
// After a hand-over, ticket is the ticket that was granted, and provisional is 1
// until the owner confirms the grant.
//
// A ticket is live until it expires, and loses its place when it dies.
const version1SQL = `
CREATE TABLE meta (
	id      INTEGER PRIMARY KEY CHECK (id = 1),
	boot    TEXT    NOT NULL,
	counter INTEGER NOT NULL,
	ceiling INTEGER NOT NULL
);
CREATE TABLE holds (
	key         BLOB    NOT NULL,
	owner       BLOB    NOT NULL,
	token       INTEGER NOT NULL,
	mode        INTEGER NOT NULL,
	permits     INTEGER NOT NULL,
	ttl         INTEGER NOT NULL,
	since       INTEGER NOT NULL,
	renewed     INTEGER NOT NULL,
	expires     INTEGER NOT NULL,
	manager     BLOB    NOT NULL,
	ticket      INTEGER NOT NULL,
	provisional INTEGER NOT NULL,
	PRIMARY KEY (key, owner)
) WITHOUT ROWID;
CREATE INDEX holds_expires ON holds (expires);
CREATE INDEX holds_provisional ON holds (manager) WHERE provisional = 1;
CREATE TABLE tickets (
	key     BLOB    NOT NULL,
	ticket  INTEGER NOT NULL,
	owner   BLOB    NOT NULL,
	mode    INTEGER NOT NULL,
	permits INTEGER NOT NULL,
	ttl     INTEGER NOT NULL,
	since   INTEGER NOT NULL,
	expires INTEGER NOT NULL,
	dies    INTEGER NOT NULL,
	manager BLOB    NOT NULL,
	PRIMARY KEY (key, ticket)
) WITHOUT ROWID;
CREATE UNIQUE INDEX tickets_owner ON tickets (key, owner);
CREATE INDEX tickets_dies ON tickets (dies);
`

// Processes of version 1 go on writing rows without a party.
const version2SQL = `
ALTER TABLE holds ADD COLUMN party BLOB;
ALTER TABLE tickets ADD COLUMN party BLOB;
CREATE INDEX tickets_party ON tickets (party) WHERE party IS NOT NULL;
`

// indexSQL adds what keeps calls on a crowded key cheap. All of it is derived from
// the tables, and SQLite maintains it for every writer, so it is no new version.
//
// permit_counts has the number of grants of each semaphore. A row of queue_blocks
// counts a key's tickets after the previous row and up to the number upto. A new
// ticket has the highest number, and closes a block once 64 are uncounted. So
// plain locks and short queues write to neither table.
const indexSQL = `
CREATE INDEX holds_concurrent ON holds (key, expires) WHERE ` + concurrentSQL + `;
CREATE INDEX tickets_key_expires ON tickets (key, expires);
CREATE INDEX tickets_writers ON tickets (key, ticket) WHERE mode = 0 AND party IS NOT NULL;

CREATE TABLE permit_counts (key BLOB PRIMARY KEY, n INTEGER NOT NULL) WITHOUT ROWID;
INSERT INTO permit_counts SELECT key, count(*) FROM holds WHERE permits > 1 GROUP BY key;
CREATE TRIGGER permit_added AFTER INSERT ON holds WHEN new.permits > 1 BEGIN
	INSERT INTO permit_counts VALUES (new.key, 1) ON CONFLICT (key) DO UPDATE SET n = n + 1;
END;
CREATE TRIGGER permit_removed AFTER DELETE ON holds WHEN old.permits > 1 BEGIN
	UPDATE permit_counts SET n = n - 1 WHERE key = old.key;
	DELETE FROM permit_counts WHERE key = old.key AND n = 0;
END;

CREATE TABLE queue_blocks (key BLOB, upto INTEGER, n INTEGER NOT NULL, PRIMARY KEY (key, upto)) WITHOUT ROWID;
INSERT INTO queue_blocks SELECT key, max(ticket), count(*) FROM tickets GROUP BY key, ticket / 64;
CREATE TRIGGER ticket_added AFTER INSERT ON tickets
WHEN 64 = (SELECT count(*) FROM tickets WHERE key = new.key
	AND ticket > ifnull((SELECT max(upto) FROM queue_blocks WHERE key = new.key), 0)) BEGIN
	INSERT INTO queue_blocks VALUES (new.key, new.ticket, 64);
END;
CREATE TRIGGER ticket_removed AFTER DELETE ON tickets
WHEN EXISTS (SELECT 1 FROM queue_blocks WHERE key = old.key) BEGIN
	UPDATE queue_blocks SET n = n - 1 WHERE key = old.key
		AND upto = (SELECT min(upto) FROM queue_blocks WHERE key = old.key AND upto >= old.ticket);
	DELETE FROM queue_blocks WHERE key = old.key AND n = 0
		AND upto = (SELECT min(upto) FROM queue_blocks WHERE key = old.key AND upto >= old.ticket);
END;
`

// concurrentSQL selects permits and shared grants. Any other grant is the only one of its key.
const concurrentSQL = "(permits > 1 OR mode = 1)"
