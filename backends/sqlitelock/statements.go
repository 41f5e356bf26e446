package sqlitelock

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"math/rand/v2"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/sqlitefile"
)

const (
	minBusyPause = 100 * time.Microsecond
	maxBusyPause = 5 * time.Millisecond
)

const lockedByOther = "another connection keeps the file locked"

// statements runs a sequence of SQL statements and keeps the first error. After
// an error, or the end of ctx, it runs none. It never interrupts a statement,
// which would leave the state of the transaction unknown.
type statements struct {
	ctx     context.Context
	session *session
	err     error
	inTx    bool
	inDoubt bool // a commit failed, but may have taken effect
}

// run calls body, and rolls back a transaction that it leaves open.
func (s *session) run(ctx context.Context, body func(*statements)) error {
	q := &statements{ctx: ctx, session: s}
	if body(q); q.inTx {
		s.restore("ROLLBACK")
	}
	s.broken = s.broken || q.inDoubt || breaksConnection(q.err)
	return q.err
}

// run repeats body while the file is busy. SQLite's own busy handler would sleep
// for up to 100ms at a time. These pauses grow slowly enough to compete with a
// process that writes all the time.
func (b *Backend) run(ctx context.Context, s *session, body func(*statements)) (err error) {
	defer func() { err = sqlitefile.ExplainFull(b.path, err) }()
	err = s.run(ctx, body)
	if !busy(err) || s.broken {
		return err
	}
	b.lockedOut.Add(1)
	defer b.lockedOut.Add(-1)
	for start := time.Now(); busy(err) && !s.broken; {
		pause := min(max(time.Since(start)/64, minBusyPause), maxBusyPause)
		select {
		case <-time.After(pause/2 + rand.N(pause)):
		case <-ctx.Done():
		case <-b.closed():
			return driver.ErrClosed
		}
		if ctx.Err() != nil {
			return fmt.Errorf("%w: %s: %w", ctx.Err(), lockedByOther, err)
		}
		if err = s.run(ctx, body); err != nil && errors.Is(err, ctx.Err()) {
			return fmt.Errorf("%w: %s", err, lockedByOther)
		}
	}
	return err
}

// runDurably runs body in a transaction that survives a power failure.
func (b *Backend) runDurably(ctx context.Context, s *session, body func(*statements)) error {
	defer s.restore(syncNormal)
	return b.run(ctx, s, func(q *statements) {
		q.exec("PRAGMA synchronous = EXTRA")
		q.begin("BEGIN IMMEDIATE")
		body(q)
		q.commit()
	})
}

// fail records err unless it is nil, and reports whether the sequence has failed.
func (q *statements) fail(err error) bool {
	if q.err == nil {
		q.err = err
	}
	return q.err != nil
}

func (q *statements) begin(statement string) {
	q.exec(statement)
	q.inTx = q.err == nil
}

func (q *statements) commit() {
	if stmt := q.prepare("COMMIT"); stmt != nil {
		_, err := stmt.ExecContext(context.Background())
		q.inTx = q.fail(err)
		q.inDoubt = err != nil && !commitHadNoEffect(err)
	}
}

// prepare returns the cached statement for a query, or nil if the sequence has failed.
func (q *statements) prepare(query string) *sql.Stmt {
	if q.fail(q.ctx.Err()) {
		return nil
	}
	stmt, err := q.session.prepare(query)
	q.fail(err)
	return stmt
}

// exec runs a statement and returns how many rows it changed.
func (q *statements) exec(query string, args ...any) int64 {
	stmt := q.prepare(query)
	if stmt == nil {
		return 0
	}
	res, err := stmt.ExecContext(context.Background(), stringsAsBlobs(args)...)
	if q.fail(err) {
		return 0
	}
	n, err := res.RowsAffected()
	q.fail(err)
	return n
}

// rows scans each row of a query into dest, and then yields.
func (q *statements) rows(query string, args []any, dest ...any) func(yield func() bool) {
	return func(yield func() bool) {
		stmt := q.prepare(query)
		if stmt == nil {
			return
		}
		rows, err := stmt.QueryContext(context.Background(), stringsAsBlobs(args)...)
		if q.fail(err) {
			return
		}
		for rows.Next() {
			if q.fail(q.ctx.Err()) || q.fail(rows.Scan(dest...)) || !yield() {
				break
			}
		}
		q.fail(rows.Err())
		q.fail(rows.Close())
	}
}

// row scans the first row of a query into dest. Without a row, dest is unchanged.
func (q *statements) row(query string, args []any, dest ...any) {
	q.rows(query, args, dest...)(func() bool { return false })
}

// stringsAsBlobs converts arguments in place. Names are stored as BLOBs, which
// never equal a TEXT value.
func stringsAsBlobs(args []any) []any {
	for i, arg := range args {
		if s, ok := arg.(string); ok {
			args[i] = []byte(s)
		}
	}
	return args
}
