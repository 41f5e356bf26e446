package pglock

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/driver"
)

const (
	// maxRenewalConns lets renewals go on while one batch waits for a locked row.
	maxRenewalConns = 2
	// maxRenewalWait bounds the wait for a dedicated connection.
	maxRenewalWait = time.Second

	renewalDBHint = "set pglock.Options.RenewalDB to a second *sql.DB, or use pglock.New with a pgx pool"
)

// connector takes a connection from a pool.
type connector func(context.Context) (session, error)

// renew runs a renewal on a dedicated connection. If there is none, for example
// because the server accepts no more clients, it uses the application's pool.
func (c *calls) renew(ctx context.Context, st *statement, args ...any) ([]row, error) {
	s, dedicatedErr := c.connectDedicated(ctx)
	if dedicatedErr != nil {
		var err error
		if s, err = c.connectFirst(ctx); err != nil {
			return nil, fmt.Errorf("%w (no dedicated renewal connection: %s)", err, reason(dedicatedErr))
		}
	}
	return c.on(ctx, s, "", st, args...)
}

// connectDedicated leaves most of the context's time for the fallback.
func (c *calls) connectDedicated(ctx context.Context) (session, error) {
	if c.dedicated == nil {
		return nil, invalidf("renewals share the application's database/sql pool; %s", renewalDBHint)
	}
	wait := maxRenewalWait
	if deadline, ok := ctx.Deadline(); ok {
		wait = min(wait, time.Until(deadline)/3)
	}
	ctx, cancel := context.WithTimeout(ctx, wait)
	defer cancel()
	return c.take(ctx, c.dedicated)
}

// renewalPool is a private pool with the configuration of the application's pool.
// The first renewal opens it.
type renewalPool struct {
	db *pgxDatabase

	mu     sync.Mutex
	pool   *pgxpool.Pool
	closed bool
}

func (p *renewalPool) connect(ctx context.Context) (session, error) {
	pool, err := p.open()
	if err != nil {
		return nil, err
	}
	return p.db.connectTo(ctx, pool)
}

func (p *renewalPool) open() (pool *pgxpool.Pool, err error) {
	p.mu.Lock()
	defer p.mu.Unlock()
	if p.closed {
		return nil, driver.ErrClosed
	}
	if p.pool == nil {
		config := p.db.pool.Config()
		config.MinConns, config.MinIdleConns, config.MaxConns = 0, 0, maxRenewalConns
		if config.ConnConfig.ConnectTimeout <= 0 {
			config.ConnConfig.ConnectTimeout = connectPatience
		}
		p.pool, err = pgxpool.NewWithConfig(context.Background(), config)
	}
	return p.pool, err
}

// close waits only briefly, because pgx takes many seconds to give up a connection
// to an unresponsive server.
func (p *renewalPool) close() {
	p.mu.Lock()
	defer p.mu.Unlock()
	p.closed = true
	if p.pool == nil {
		return
	}
	done := make(chan struct{})
	go func() {
		defer close(done)
		p.pool.Close()
	}()
	select {
	case <-done:
	case <-time.After(closePatience):
	}
}
