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
	"github.com/go-dlm/dlm/internal/pgurl"
)

// maxRenewalConns lets renewals go on while one batch waits for a locked row.
const maxRenewalConns = 2

// pgxPool is a [connPool] of pgx.
type pgxPool struct {
	pool       *pgxpool.Pool
	mayPrepare bool // by the user's configuration
}

func newPgxPool(pool *pgxpool.Pool) pgxPool {
	return pgxPool{pool, allowsPrepare(pool.Config().ConnConfig)}
}

func allowsPrepare(config *pgx.ConnConfig) bool {
	return config.DefaultQueryExecMode == pgx.QueryExecModeCacheStatement
}

func (p pgxPool) borrow(ctx context.Context) (conn, error) {
	c, err := p.pool.Acquire(ctx)
	if errors.Is(err, puddle.ErrClosedPool) {
		err = fmt.Errorf("%w: pglock: the pgx pool is closed: %w", driver.ErrClosed, err)
	}
	if err != nil {
		return nil, err
	}
	return pooledConn{pgxConn{c.Conn(), p.mayPrepare}, c}, nil
}

func (p pgxPool) borrowIdle(ctx context.Context) (idle []conn) {
	for _, c := range p.pool.AcquireAllIdle(ctx) {
		idle = append(idle, pooledConn{pgxConn{c.Conn(), p.mayPrepare}, c})
	}
	return idle
}

// closeOne closes an idle connection, if there is one.
func (p pgxPool) closeOne() {
	idle := p.pool.AcquireAllIdle(context.Background())
	if len(idle) == 0 {
		return
	}
	pgsql.Close(idle[0].Hijack())
	for _, c := range idle[1:] {
		c.Release()
	}
}

func (p pgxPool) usage() poolUsage {
	s := p.pool.Stat()
	return poolUsage{open: int(s.TotalConns()), idle: int(s.IdleConns()), limit: int(s.MaxConns())}
}

func (p pgxPool) config() *pgconn.Config { return &p.pool.Config().ConnConfig.Config }

func (p pgxPool) copyConfig() (*pgxpool.Config, error) { return p.pool.Config(), nil }

// template is a pool whose configuration a sidePool copies.
type template interface {
	connPool
	copyConfig() (*pgxpool.Config, error)
}

// sidePool is a private pool with the configuration of the application's. Its first
// use opens it, and it closes when the backend's tasks are stopped.
type sidePool struct {
	application template
	tasks       *task.Group
	size        int32

	mu     sync.Mutex
	opened *pgxPool
}

func (p *sidePool) open() (*pgxPool, error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.opened != nil {
		return p.opened, nil
	}
	config, err := p.application.copyConfig()
	if err != nil {
		return nil, err
	}
	config.MinConns, config.MinIdleConns, config.MaxConns = 0, 0, p.size
	config.ConnConfig.ConnectTimeout = cmp.Or(config.ConnConfig.ConnectTimeout, pgsql.ConnectTimeout)
	pool, err := pgurl.NewPool(context.Background(), honorSkipPing(config))
	if err != nil {
		return nil, err
	}
	if !p.tasks.Go(func() {
		<-p.tasks.Context().Done()
		pgurl.ClosePool(pool)
	}) {
		pool.Close()
	}
	p.opened = new(newPgxPool(pool))
	return p.opened, nil
}

// current returns nil before the first use.
func (p *sidePool) current() *pgxPool {
	p.mu.Lock()
	defer p.mu.Unlock()
	return p.opened
}

func (p *sidePool) borrow(ctx context.Context) (conn, error) {
	pool, err := p.open()
	if err != nil {
		return nil, err
	}
	return pool.borrow(ctx)
}

func (p *sidePool) borrowIdle(ctx context.Context) []conn {
	if pool := p.current(); pool != nil {
		return pool.borrowIdle(ctx)
	}
	return nil
}

func (p *sidePool) usage() poolUsage {
	if pool := p.current(); pool != nil {
		return pool.usage()
	}
	return poolUsage{}
}

func (p *sidePool) config() *pgconn.Config { return p.application.config() }

// pgxConn is a [conn] without its release.
type pgxConn struct {
	conn       *pgx.Conn
	mayPrepare bool
}

func (c pgxConn) discard()    { pgsql.Close(c.conn) }
func (c pgxConn) pid() uint32 { return c.conn.PgConn().PID() }

func (c pgxConn) script(ctx context.Context, sql string) error {
	_, err := pgsql.On(c.conn)(ctx, sql)
	return err
}

func (c pgxConn) query(ctx context.Context, mode queryMode, sql string, args []string) ([]pgsql.Row, error) {
	mode.prepare = mode.prepare && c.mayPrepare
	return queryWire(ctx, c.conn, mode, sql, args)
}

type pooledConn struct {
	pgxConn
	pooled *pgxpool.Conn
}

func (c pooledConn) release() { c.pooled.Release() }
