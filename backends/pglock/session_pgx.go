package pglock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"
	"github.com/jackc/puddle/v2"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// maxRenewalConns lets renewals go on while one batch waits for a locked row.
const maxRenewalConns = 2

// pgxConn bypasses pgx's query modes, whose default fails behind a pooler.
type pgxConn struct {
	conn       *pgxpool.Conn
	mayPrepare bool // by the user's configuration
}

func pgxConnector(pool *pgxpool.Pool) connector {
	mayPrepare := pool.Config().ConnConfig.DefaultQueryExecMode == pgx.QueryExecModeCacheStatement
	return func(ctx context.Context) (conn, error) {
		c, err := pool.Acquire(ctx)
		if errors.Is(err, puddle.ErrClosedPool) {
			err = fmt.Errorf("%w: pglock: %w", driver.ErrClosed, err)
		}
		return pgxConn{c, mayPrepare}, err
	}
}

// renewalConnector uses a private pool with the configuration of the application's.
// The first renewal opens it, and it closes when tasks is stopped.
func renewalConnector(application *pgxpool.Pool, tasks *task.Group) connector {
	open := sync.OnceValues(func() (connector, error) {
		config := application.Config()
		config.MinConns, config.MinIdleConns, config.MaxConns = 0, 0, maxRenewalConns
		config.ConnConfig.ConnectTimeout = cmp.Or(config.ConnConfig.ConnectTimeout, pgsql.ConnectTimeout)
		pool, err := pgxpool.NewWithConfig(context.Background(), config)
		if err != nil {
			return nil, err
		}
		if !tasks.Go(func() { closeAfter(tasks.Context(), pool) }) {
			pool.Close()
		}
		return pgxConnector(pool), nil
	})
	return func(ctx context.Context) (conn, error) {
		connect, err := open()
		if err != nil {
			return nil, err
		}
		return connect(ctx)
	}
}

// closeAfter closes a pool when ctx ends. It waits only briefly, because pgx takes many
// seconds to give up an unresponsive server.
func closeAfter(ctx context.Context, pool *pgxpool.Pool) {
	<-ctx.Done()
	closing, cancel := context.WithTimeout(context.Background(), pgsql.CloseTimeout)
	go func() {
		defer cancel()
		pool.Close()
	}()
	<-closing.Done()
}

func (c pgxConn) discard()    { pgsql.Close(c.conn.Conn()) }
func (c pgxConn) release()    { c.conn.Release() }
func (c pgxConn) pid() uint32 { return c.conn.Conn().PgConn().PID() }

func (c pgxConn) script(ctx context.Context, sql string) error {
	_, err := pgsql.On(c.conn.Conn())(ctx, sql)
	return err
}

// query takes one round trip, and one more when it first prepares a statement.
func (c pgxConn) query(ctx context.Context, mode queryMode, sql string, args []string) (rows []pgsql.Row, err error) {
	var steps pgconn.Batch
	if mode.explicitTx {
		steps.ExecParams("begin isolation level read committed", nil, nil, nil, nil)
	}
	if mode.prepare && c.mayPrepare {
		prepared, err := c.conn.Conn().Prepare(ctx, sql, sql)
		if err != nil {
			return nil, pgsql.UnsentError{Err: err}
		}
		steps.ExecPrepared(prepared.Name, pgsql.Values(args), nil, nil)
	} else {
		steps.ExecParams(sql, pgsql.Values(args), nil, nil, nil)
	}
	if mode.explicitTx {
		steps.ExecParams("commit", nil, nil, nil, nil)
	}
	pg := c.conn.Conn().PgConn()
	results, err := pg.ExecBatch(ctx, &steps).ReadAll()
	if err != nil {
		if pg.TxStatus() != 'I' {
			_ = c.script(ctx, "rollback") // on failure, the pool closes the connection
		}
		return nil, err
	}
	for _, result := range results {
		rows = append(rows, result.Rows...)
	}
	return rows, nil
}
