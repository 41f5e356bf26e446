package mysqllock

import (
	"cmp"
	"context"
	"database/sql"
	"encoding/hex"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
	"sync/atomic"

	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/internal/backend/intent"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// store implements [cas.Store].
type store struct {
	*pool
	opts Options
	// private is set before the first call if nothing else uses the pool.
	private bool

	reads, inserts, updates queues
	// batches runs their statements, which can outlast their callers until Close.
	batches *task.Group

	verifying chan struct{}         // a mutex for verify
	guard     atomic.Pointer[guard] // nil until the server and the table are verified
	server    atomic.Uint32         // the server_id of the last read
}

func newStore(db *sql.DB, opts *Options) (*store, error) {
	if db == nil {
		return nil, pkg.Invalidf("db is nil")
	}
	o, err := opts.withDefaults()
	s := &store{pool: &pool{db: db}, opts: o, batches: task.NewGroup(), verifying: make(chan struct{}, 1)}
	s.reads = newQueues(s.readRows)
	s.inserts = newQueues(s.writeRows)
	s.updates = newQueues(s.writeRows)
	return s, err
}

// literal encodes bytes so that no character set or sql_mode changes their meaning. With
// placeholders, the driver would need three round trips.
func literal(text string) string { return "X'" + hex.EncodeToString([]byte(text)) + "'" }

// matchKey returns the condition for the row of a key, which is an expression.
func (s *store) matchKey(key string) string {
	return "prefix = " + literal(s.opts.Prefix) + " AND lock_key = " + key
}

// serverID names the server. On MariaDB, a session can have another value.
const serverID = "@@GLOBAL.server_id"

// toPrimary ends a read, so that proxies send it to the primary. It locks no row of a
// subquery: a holder's renewal must not queue behind the polls of its waiters.
const toPrimary = " FOR UPDATE"

// Get shares its statement with concurrent reads.
func (s *store) Get(ctx context.Context, key string) (cas.Record, error) {
	rec, err := s.submit(ctx, s.reads, &request{key: key})
	if err != nil {
		return cas.Record{}, err
	}
	// The address may now lead to another kind of cluster, or to another definition of the table.
	if g := s.guard.Load(); rec.Server != "" && rec.Server != g.server {
		if _, err := s.verify(ctx, g); err != nil {
			return cas.Record{}, err
		}
	}
	s.server.Store(parseServerID(rec.Server))
	return rec, nil
}

// readRows is the sendFunc of reads. It yields the time even for a key without a row. The
// data comes from a subquery, because a derived table with it would be written to disk.
func (s *store) readRows(ctx context.Context, g *guard, c *sql.Conn, requests []*request) error {
	index, key, from := "0", literal(requests[0].key), "DUAL"
	if len(requests) > 1 {
		index, key, from = "n", "k", requestTable(requests)
	}
	found, err := g.run(ctx, c, statement{
		head: "SELECT " + nowMicros + ", (SELECT CONCAT_WS(' ', version, COALESCE(" + writtenMicros + ", 'none'), data) FROM " + lockTable +
			" WHERE " + s.matchKey(key) + "), " + serverID + ", " + index + " FROM " + from + " WHERE ",
		tail:     " LIMIT " + strconv.Itoa(len(requests)) + toPrimary,
		fromDual: true,
	})
	if err != nil {
		return err
	}
	if len(found.rows) != len(requests) {
		return fmt.Errorf("reading %d keys returned %d rows", len(requests), len(found.rows))
	}
	for _, row := range found.rows {
		i, err := strconv.Atoi(row[3])
		if err != nil {
			return err
		}
		version, rest, _ := strings.Cut(row[1], " ")
		written, data, _ := strings.Cut(rest, " ")
		server := s.serverName(parseServerID(row[2]))
		requests[i].record = cas.Record{
			Key: requests[i].key, Version: joinVersion(version, server), Server: server, Data: []byte(data),
			Written: parseMicros(written), Now: parseMicros(row[0]),
		}
	}
	return nil
}

// requestTable returns a derived table with each request's index n, key k and version v.
func requestTable(requests []*request) string {
	rows := make([]string, len(requests))
	for i, r := range requests {
		rows[i] = fmt.Sprintf("SELECT %d AS n, %s AS k, %s AS v", i, literal(r.key), literal(r.version))
	}
	return "(" + strings.Join(rows, " UNION ALL ") + ") AS requests"
}

func parseServerID(text string) uint32 {
	id, _ := strconv.ParseUint(text, 10, 32) // 0 is no server's
	return uint32(id)
}

// serverName is empty if any server may respond.
func (s *store) serverName(id uint32) string {
	if id == 0 || s.opts.AllowMultiPrimary {
		return ""
	}
	return strconv.FormatUint(uint64(id), 10)
}

// joinVersion ties a row's version to a server. After a failover, a client must read the
// row again even if it looks unchanged: the new primary may lack later writes.
func joinVersion(version, server string) string {
	if version == "" || server == "" {
		return version
	}
	return version + " " + server
}

func (s *store) List(ctx context.Context, prefix, after string, limit int) ([]cas.Record, error) {
	r, err := s.run(ctx, statement{
		head: fmt.Sprintf("SELECT lock_key, version, data, %s, %s FROM (SELECT lock_key, version, data, written FROM %s "+
			"WHERE prefix = %s AND lock_key > %s AND lock_key >= %s AND lock_key < %s AND ",
			writtenMicros, nowMicros, lockTable, literal(s.opts.Prefix), literal(after), literal(prefix), literal(prefix+"\xff")), // UTF-8 has no such byte
		tail: fmt.Sprintf(" ORDER BY lock_key LIMIT %d) AS page LIMIT %[1]d", limit) + toPrimary,
	})
	if err != nil {
		return nil, err
	}
	records := make([]cas.Record, len(r.rows))
	for i, row := range r.rows {
		records[i] = cas.Record{Key: row[0], Version: row[1], Data: []byte(row[2]), Written: parseMicros(row[3]), Now: parseMicros(row[4])}
	}
	slices.SortFunc(records, func(a, b cas.Record) int { return strings.Compare(a.Key, b.Key) })
	return records, nil
}

// run executes a statement on the table.
func (s *store) run(ctx context.Context, st statement) (r result, err error) {
	g, err := s.verified(ctx)
	if err != nil {
		return r, err
	}
	err = s.withConn(ctx, func(ctx context.Context, c *sql.Conn) (err error) {
		r, err = g.run(ctx, c, st)
		return err
	})
	return r, err
}

// verified checks the server and the table, until that succeeds once.
func (s *store) verified(ctx context.Context) (*guard, error) {
	if g := s.guard.Load(); g != nil {
		return g, nil
	}
	return s.verify(ctx, nil)
}

// verify checks the server and the table, and replaces an outdated guard, or nil.
func (s *store) verify(ctx context.Context, outdated *guard) (*guard, error) {
	// A repeat must not wait for the request that it repeats.
	if purpose, _ := intent.Of(ctx); purpose.Repeats.IsZero() {
		select {
		case s.verifying <- struct{}{}:
			defer func() { <-s.verifying }()
		case <-ctx.Done():
			return nil, notSent(ctx, errors.New("the check of the server has not finished"))
		}
	}
	if g := s.guard.Load(); g != outdated {
		return g, nil
	}
	t, vars, err := s.verifyTable(ctx)
	if vars != nil {
		err = cmp.Or(vars.verify(s.opts.AllowMultiPrimary), err)
	}
	if err != nil {
		return nil, storeerr.NotApplied(err)
	}
	s.guard.CompareAndSwap(outdated, newGuard(t, vars, !s.private)) // a repeat may have been faster
	return s.guard.Load(), nil
}
