package mysqllock

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"sync/atomic"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/go-dlm/dlm/internal/backend/intent"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/mysqlurl"
	"github.com/go-dlm/dlm/internal/pace"
)

const (
	// minSilence is how long a statement must have waited for its timeout to cast doubt on
	// the other connections.
	minSilence = 100 * time.Millisecond
	// maxAttempts bounds the repeats of a statement that the server rolls back.
	maxAttempts = 10
)

// pool lends the connections of a [sql.DB], and replaces those that are of no use.
type pool struct {
	db      *sql.DB
	reserve *reserve // nil if the pool serves no backend
	// generation counts the calls of closeIdle.
	generation atomic.Int64
	statements statements
}

// withConn calls use with one connection, so that database/sql repeats nothing, and
// classifies its error.
func (p *pool) withConn(ctx context.Context, use func(context.Context, *sql.Conn) error) error {
	borrowed := func() {}
	if purpose, _ := intent.Of(ctx); !purpose.Repeats.IsZero() {
		borrowed = p.avoidSilentConnections(ctx, purpose.Repeats)
	}
	// The pool lends the connection that it got back last. One that is of no use is therefore
	// kept until the end, or every statement would get it. The last try gets a new one.
	for idle := p.db.Stats().Idle; ; idle-- {
		c, err := p.borrow(ctx)
		borrowed()
		if err != nil {
			return err
		}
		kept := false
		defer func() {
			if !kept {
				_ = c.Close() // it may have been discarded
			}
		}()
		err = p.useConn(ctx, c, use)
		intact := err == nil || hasNumber(err, erDuplicateKey, erLockWait)
		kept = intact && p.reserve.keep(c)
		if !errors.Is(err, errSession) || idle < 0 || p.exhausted() {
			return err
		}
	}
}

// exhausted reports whether a caller would have to wait for a connection.
func (p *pool) exhausted() bool {
	stats := p.db.Stats()
	return stats.MaxOpenConnections > 0 && stats.InUse >= stats.MaxOpenConnections
}

func (p *pool) useConn(ctx context.Context, c *sql.Conn, use func(context.Context, *sql.Conn) error) error {
	generation, start := p.generation.Load(), time.Now()
	ctx, end := p.statements.begin(ctx)
	defer end()
	err := classify(ctx, use(ctx, c))
	if err == nil {
		p.statements.markAnswered()
		return nil
	}
	silent := errors.Is(err, context.DeadlineExceeded) && time.Since(start) >= minSilence
	if silent || problemOf(err) == ProblemReadOnly || errors.Is(err, mysql.ErrInvalidConn) || errors.Is(err, sqldriver.ErrBadConn) {
		discard(c)
		if p.generation.CompareAndSwap(generation, generation+1) {
			p.closeIdle()
		}
	}
	return err
}

// borrow waits for one of the pool's own connections if the server refuses another.
func (p *pool) borrow(ctx context.Context) (*sql.Conn, error) {
	for failures := 0; ; failures++ {
		c, err := p.connect(ctx)
		if err == nil {
			return c, nil
		}
		if !tooManyConnections(err) || failures == maxAttempts || p.db.Stats().OpenConnections == 0 || task.Sleep(ctx, pace.Retry(failures)) != nil {
			return nil, notSent(ctx, err)
		}
	}
}

// closeIdle closes the idle connections, which probably share the fate of one that has failed.
func (p *pool) closeIdle() {
	if c := p.reserve.take(); c != nil {
		discard(c)
	}
	ctx, cancel := context.WithTimeout(context.Background(), minSilence) // another caller may take the last one
	defer cancel()
	for n := p.db.Stats().Idle; n > 0 && p.db.Stats().Idle > 0; n-- {
		c, err := p.db.Conn(ctx)
		if err != nil {
			return
		}
		discard(c)
	}
}

// discard closes a connection instead of returning it to the pool.
func discard(c *sql.Conn) {
	_ = c.Raw(func(any) error { return sqldriver.ErrBadConn }) // it returns that error
}

// query runs a statement that needs no guard, and returns all its rows.
func (p *pool) query(ctx context.Context, text string) (rows [][]string, err error) {
	err = p.withConn(ctx, func(ctx context.Context, c *sql.Conn) error {
		_, changes, err := readSession(ctx, c, []override{allRows})
		if err != nil {
			return err
		}
		return withChanges(ctx, c, changes, func() (err error) {
			rows, err = queryRows(ctx, c, text)
			return err
		})
	})
	return rows, err
}

type result struct {
	rows     [][]string
	affected int64
}

// execute repeats a statement that was rolled back in favour of a concurrent one.
func execute(ctx context.Context, c *sql.Conn, text string, write bool) (r result, err error) {
	for range maxAttempts {
		if write {
			var done sql.Result
			if done, err = c.ExecContext(ctx, text); err == nil {
				r.affected, err = done.RowsAffected()
			}
		} else {
			r.rows, err = queryRows(ctx, c, text)
		}
		if !mysqlurl.LostRace(err) {
			break
		}
	}
	return r, err
}

// queryRows returns all values as text, and NULL as "".
func queryRows(ctx context.Context, c *sql.Conn, text string) ([][]string, error) {
	rows, err := c.QueryContext(ctx, text)
	if err != nil {
		return nil, err
	}
	defer rows.Close()
	columns, err := rows.Columns()
	if err != nil {
		return nil, err
	}
	values, targets := make([]sql.NullString, len(columns)), make([]any, len(columns))
	for i := range values {
		targets[i] = &values[i]
	}
	var all [][]string
	for rows.Next() {
		if err := rows.Scan(targets...); err != nil {
			return nil, err
		}
		row := make([]string, len(values))
		for i, value := range values {
			row[i] = value.String
		}
		all = append(all, row)
	}
	return all, rows.Err()
}

func queryRow(ctx context.Context, c *sql.Conn, text string) ([]string, error) {
	rows, err := queryRows(ctx, c, text)
	if err != nil {
		return nil, err
	}
	if len(rows) != 1 {
		return nil, fmt.Errorf("the server returned %d rows, not one", len(rows))
	}
	return rows[0], nil
}
