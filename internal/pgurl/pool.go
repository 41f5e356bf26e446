package pgurl

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

const closeTimeout = 100 * time.Millisecond

// NewPool returns a pool in which a dead connection frees its place at once.
// pgx would first wait for the server to close it.
func NewPool(ctx context.Context, config *pgxpool.Config) (*pgxpool.Pool, error) {
	beforeClose := config.BeforeClose
	config.BeforeClose = func(c *pgx.Conn) {
		if beforeClose != nil {
			beforeClose(c)
		}
		if c.IsClosed() {
			_ = c.PgConn().Conn().Close() // it may be closed already
		}
	}
	return pgxpool.NewWithConfig(ctx, config)
}

// ClosePool waits only briefly, because pgx takes many seconds to give up an
// unresponsive server.
func ClosePool(pool *pgxpool.Pool) {
	closing, cancel := context.WithTimeout(context.Background(), closeTimeout)
	go func() {
		defer cancel()
		pool.Close()
	}()
	<-closing.Done()
}

// LockSchemaSQL takes the lock under which stores and journals create their schemas. The
// number is the start of the SHA-256 of "dlm schema", and must never change.
const LockSchemaSQL = "select pg_advisory_xact_lock(-6941402213530352578)"
