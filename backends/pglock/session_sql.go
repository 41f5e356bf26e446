package pglock

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
)

// sqlConn is a connection of any driver for database/sql.
type sqlConn struct{ conn *sql.Conn }

// stdlibConn is a connection of pgx's driver for database/sql. Unlike the interface of
// database/sql, it shows the server's warnings.
type stdlibConn struct {
	sqlConn
	serverPID  uint32
	mayPrepare bool // by the user's configuration
}

// pgxDriverConn is implemented by the connections of pgx/stdlib.
type pgxDriverConn interface{ Conn() *pgx.Conn }

// sqlPool is a [connPool] of database/sql.
type sqlPool struct {
	db         *sql.DB
	opts       *Options // for copyConfig
	readConfig sync.Once
	mayPrepare bool
	native     atomic.Pointer[pgx.ConnConfig] // nil unless the driver is pgx
}

func (p *sqlPool) config() *pgconn.Config {
	if native := p.native.Load(); native != nil {
		return &native.Config
	}
	return nil
}

func (p *sqlPool) copyConfig() (*pgxpool.Config, error) {
	native := p.native.Load()
	if native == nil {
		return nil, errNoRenewalDB
	}
	config, err := pgxpool.ParseConfig("") // the only way to get a pool's defaults
	if err != nil {
		return nil, err
	}
	config.ConnConfig = native.Copy()
	config.ConnConfig.OnNotification = nil // it belongs to the connection that was copied
	config.AfterConnect = p.verifyCopy
	return config, nil
}

// verifyCopy refuses a connection that needs the driver's hooks, which may set a role, make
// commits durable or find the primary.
func (p *sqlPool) verifyCopy(ctx context.Context, c *pgx.Conn) error {
	query := pgsql.On(c)
	weak, err := query.Int(ctx, "SELECT (current_setting('synchronous_commit') IN ('off', 'local') OR pg_is_in_recovery())::int")
	if err != nil {
		return err
	}
	if weak != 0 {
		return errNoRenewalDB
	}
	return p.opts.verifyAccess(ctx, query, tablePrivileges)
}

func (p *sqlPool) borrow(ctx context.Context) (conn, error) {
	c, err := p.db.Conn(ctx)
	if err != nil && err.Error() == "sql: database is closed" {
		err = fmt.Errorf("%w: pglock: %w", driver.ErrClosed, err)
	}
	if err != nil {
		return nil, err
	}
	var borrowed conn = sqlConn{c}
	err = c.Raw(func(raw any) error {
		if native, ok := raw.(pgxDriverConn); ok {
			p.readConfig.Do(func() {
				config := native.Conn().Config()
				p.mayPrepare = allowsPrepare(config)
				p.native.Store(config)
			})
			borrowed = stdlibConn{sqlConn{c}, native.Conn().PgConn().PID(), p.mayPrepare}
		}
		return nil
	})
	return borrowed, err
}

// borrowIdle borrows concurrently, because a driver may ping each connection first.
func (p *sqlPool) borrowIdle(ctx context.Context) []conn {
	idle := make([]conn, p.db.Stats().Idle)
	var wg sync.WaitGroup
	for i := range idle {
		wg.Go(func() {
			defer pkg.Recover(new(error))
			if c, err := p.borrow(ctx); err == nil {
				idle[i] = c
			}
		})
	}
	wg.Wait()
	return slices.DeleteFunc(idle, func(c conn) bool { return c == nil })
}

func (p *sqlPool) usage() poolUsage {
	s := p.db.Stats()
	return poolUsage{open: s.OpenConnections, idle: s.Idle, limit: s.MaxOpenConnections}
}

func (c stdlibConn) pid() uint32 { return c.serverPID }

func (c stdlibConn) query(ctx context.Context, mode queryMode, text string, args []string) (rows []pgsql.Row, err error) {
	mode.prepare = mode.prepare && c.mayPrepare
	var closed bool
	if unusable := c.conn.Raw(func(raw any) error {
		native := raw.(pgxDriverConn).Conn()
		rows, err = queryWire(ctx, native, mode, text, args)
		closed = native.IsClosed()
		return nil
	}); unusable != nil {
		return nil, pgsql.UnsentError{Err: unusable}
	}
	if closed {
		c.discard()
	}
	return rows, err
}

func (c sqlConn) pid() uint32 { return 0 }
func (c sqlConn) release()    { _ = c.conn.Close() } // fails only if already closed

func (c sqlConn) discard() {
	_ = c.conn.Raw(func(any) error { return sqldriver.ErrBadConn }) // returns that error
}

func (c sqlConn) script(ctx context.Context, text string) error {
	_, err := c.conn.ExecContext(ctx, text)
	return err
}

func (c sqlConn) query(ctx context.Context, mode queryMode, text string, args []string) ([]pgsql.Row, error) {
	values := make([]any, len(args))
	for i, arg := range args {
		values[i] = arg
	}
	if !mode.explicitTx {
		return readRows(c.conn.QueryContext(ctx, text, values...))
	}
	tx, err := c.conn.BeginTx(ctx, &sql.TxOptions{Isolation: sql.LevelReadCommitted})
	if err != nil {
		return nil, pgsql.UnsentError{Err: err}
	}
	rows, err := readRows(tx.QueryContext(ctx, text, values...))
	if err != nil {
		_ = tx.Rollback() // nothing is committed in any case
		return nil, err
	}
	if err = tx.Commit(); err != nil && pgsql.State(err) == "" {
		// Not wrapped: some drivers report a broken connection as if nothing had been sent.
		return nil, fmt.Errorf("committing: %v", err)
	}
	return rows, err
}

func readRows(r *sql.Rows, err error) ([]pgsql.Row, error) {
	if err != nil {
		return nil, err
	}
	defer r.Close()
	columns, err := r.Columns()
	if err != nil {
		return nil, err
	}
	var rows []pgsql.Row
	for r.Next() {
		cells := make(pgsql.Row, len(columns))
		into := make([]any, len(columns))
		for i := range cells {
			into[i] = &cells[i]
		}
		if err := r.Scan(into...); err != nil {
			return nil, err
		}
		rows = append(rows, cells)
	}
	return rows, errors.Join(r.Err(), r.Close())
}
