package sqlitelock

import (
	"database/sql"
	"iter"
	"slices"
	"strconv"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// In the queries, a plus sign before a column stops SQLite from choosing an
// index on that column.
var _ lockrules.Table = (*tx)(nil)

// The first column is the [lockrules.Status].
const (
	selectGrants  = "SELECT 0, token, key, owner, manager, party, mode, permits, ttl, since, expires FROM holds "
	selectTickets = "SELECT 1, ticket, key, owner, manager, party, mode, permits, ttl, since, expires FROM tickets "
)

// records runs a query that is built on selectGrants or selectTickets.
func (t *tx) records(query string, args ...any) iter.Seq[*lockrules.Record] {
	return func(yield func(*lockrules.Record) bool) {
		var r lockrules.Record
		var party sql.NullString
		for range t.rows(query, args, &r.Status, &r.ID, &r.Key, &r.Owner, &r.Manager, &party, &r.Mode, &r.Limit, &r.TTL, &r.Since, &r.Expires) {
			r.Party = party.String
			if r.Status == lockrules.Waiting && r.Expires <= t.now {
				r.Status = lockrules.Lapsed
			}
			if !yield(new(r)) {
				return
			}
		}
	}
}

func (t *tx) firstRecord(query string, args ...any) *lockrules.Record {
	for r := range t.records(query, args...) {
		return r
	}
	return nil
}

func (t *tx) Find(key, owner string) *lockrules.Record {
	const where = "WHERE key = ?1 AND owner = ?2"
	return t.firstRecord(selectGrants+where+" AND +expires > ?3 UNION ALL "+selectTickets+"INDEXED BY tickets_owner "+where,
		key, owner, t.now)
}

func (t *tx) Grants(key string, token int64) []*lockrules.Record {
	return slices.Collect(t.records(selectGrants+"WHERE key = ?1 AND +expires > ?2 AND ?3 IN (0, token) ORDER BY +token", key, t.now, token))
}

// Holders names the grant that expires first. A missing count fails the transaction.
func (t *tx) Holders(key string) (h lockrules.Holders) {
	t.row("SELECT mode, permits, owner, token, expires FROM holds WHERE key = ? AND +expires > ? LIMIT 1",
		[]any{key, t.now}, &h.Mode, &h.Limit, &h.Owner, &h.Token, &h.NextExpiry)
	if h.Limit > 1 || h.Mode == driver.Shared {
		t.row(`SELECT owner, token, expires, iif(permits > 1, (SELECT n FROM permit_counts WHERE key = ?1), 0) AS n
			FROM holds INDEXED BY holds_concurrent WHERE key = ?1 AND expires > ?2 AND `+concurrentSQL+" ORDER BY expires LIMIT 1",
			[]any{key, t.now}, &h.Owner, &h.Token, &h.NextExpiry, &h.Permits)
	}
	return h
}

func (t *tx) Head(key string, skip int64) *lockrules.Record {
	return t.firstRecord(selectTickets+"WHERE key = ? AND ticket <> ? AND +expires > ? ORDER BY ticket LIMIT 1", key, skip, t.now)
}

// Position adds the tickets after the last whole block to the blocks, and subtracts lapsed tickets.
func (t *tx) Position(r *lockrules.Record) (position int) {
	t.row(`SELECT blocks.n + (SELECT count(*) FROM tickets WHERE key = ?1 AND ticket > blocks.upto AND ticket <= ?2)
			- (SELECT count(*) FROM tickets INDEXED BY tickets_key_expires WHERE key = ?1 AND expires <= ?3 AND ticket <= ?2) AS n
		FROM (SELECT ifnull(sum(n), 0) AS n, ifnull(max(upto), 0) AS upto FROM queue_blocks WHERE key = ?1 AND upto <= ?2) blocks`,
		[]any{r.Key, r.ID, t.now}, &position)
	return position
}

func (t *tx) HolderParties(r *lockrules.Record, _ int64) iter.Seq[string] {
	var party string
	var parties []string
	for range t.rows(`SELECT party FROM holds h WHERE key = ?1 AND +expires > ?2 AND (mode = 0 OR ?3 = 0)
		AND EXISTS (SELECT 1 FROM tickets WHERE party = h.party) ORDER BY token`, []any{r.Key, t.now, r.Mode}, &party) {
		parties = append(parties, party)
	}
	return slices.Values(parties)
}

func (t *tx) WriterAhead(r *lockrules.Record) (party string) {
	t.row(`SELECT party FROM tickets INDEXED BY tickets_writers
		WHERE key = ? AND ticket < ? AND mode = 0 AND party <> ? AND expires > ? ORDER BY ticket DESC LIMIT 1`,
		[]any{r.Key, r.ID, r.Party, t.now}, &party)
	return party
}

var partyTicketsSQL = selectTickets + "WHERE party = ? AND ticket < ? AND expires > ? ORDER BY ticket LIMIT " +
	strconv.Itoa(lockrules.MaxSearch)

func (t *tx) PartyTickets(party string, below int64) []*lockrules.Record {
	return slices.Collect(t.records(partyTicketsSQL, party, below, t.now))
}

func (t *tx) Insert(r *lockrules.Record) {
	t.inserted = true
	args := []any{r.Key, r.Owner, r.ID, r.Mode, r.Limit, r.TTL, r.Since, r.Expires, r.Manager, r.Party}
	if r.Status == lockrules.Granted {
		t.exec(`INSERT INTO holds (key, owner, token, mode, permits, ttl, since, expires, manager, party, renewed, ticket, provisional)
			VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, nullif(?, x''), ?, 0, 0)`, append(args, t.now)...)
		return
	}
	t.exec(`INSERT INTO tickets (key, owner, ticket, mode, permits, ttl, since, expires, manager, party, dies)
		VALUES (?, ?, ?, ?, ?, ?, ?, ?, ?, nullif(?, x''), ?)`, append(args, r.Expires+r.Life)...)
}

func (t *tx) Delete(r *lockrules.Record) {
	if r.Status == lockrules.Granted {
		t.exec("DELETE FROM holds WHERE key = ? AND owner = ?", r.Key, r.Owner)
		return
	}
	t.exec("DELETE FROM tickets WHERE key = ? AND ticket = ?", r.Key, r.ID)
}

func (t *tx) Update(r *lockrules.Record, to lockrules.Record) {
	if *r = to; r.Status == lockrules.Granted {
		t.exec("UPDATE holds SET mode = ? WHERE key = ? AND owner = ?", r.Mode, r.Key, r.Owner)
		return
	}
	t.exec(`UPDATE tickets SET mode = ?, permits = ?, ttl = ?, expires = ?, dies = ?, manager = ?, party = nullif(?, x'')
		WHERE key = ? AND ticket = ?`, r.Mode, r.Limit, r.TTL, r.Expires, r.Expires+r.Life, r.Manager, r.Party, r.Key, r.ID)
}

func (t *tx) Renew(lease driver.Lease, expires time.Duration) bool {
	return t.exec(`UPDATE holds SET ttl = ?1, renewed = ?2, expires = max(expires, ?3), provisional = 0
		WHERE key = ?4 AND owner = ?5 AND token = ?6 AND +expires > ?2`,
		lease.TTL, t.now, expires, lease.Key, lease.Owner, lease.Token) > 0
}

func (t *tx) ChangeLimit(key string, from, to int) {
	t.exec("UPDATE holds SET permits = ? WHERE key = ? AND permits = ?", to, key, from)
	t.exec("UPDATE tickets SET permits = ? WHERE key = ? AND permits = ?", to, key, from)
}

// expire deletes the expired rows of the given keys and of a few others, so that
// abandoned rows do not accumulate. It returns the keys that lost a grant.
func (t *tx) expire(keys []string) (freed []string) {
	if !t.anyExpired {
		return nil
	}
	var key string
	for range t.rows(`SELECT * FROM (SELECT key FROM holds WHERE expires <= ?1 ORDER BY expires LIMIT 4)
		UNION SELECT * FROM (SELECT key FROM tickets WHERE dies <= ?1 ORDER BY dies LIMIT 4)`, []any{t.now}, &key) {
		keys = append(keys, key)
	}
	for _, key := range keys {
		t.exec("DELETE FROM tickets INDEXED BY tickets_key_expires WHERE key = ?1 AND expires <= ?2 AND dies <= ?2", key, t.now)
		n := t.exec("DELETE FROM holds INDEXED BY holds_concurrent WHERE key = ? AND expires <= ? AND "+concurrentSQL, key, t.now)
		n += t.exec("DELETE FROM holds WHERE key = ?1 AND +expires <= ?2 AND owner = (SELECT min(owner) FROM holds WHERE key = ?1)", key, t.now)
		if n > 0 {
			freed = append(freed, key)
		}
	}
	return freed
}
