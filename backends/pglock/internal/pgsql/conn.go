package pgsql

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

const (
	// ConnectTimeout bounds the setup of a connection outside the application's pool. With
	// TLS and a password, that takes five round trips.
	ConnectTimeout = 20 * time.Second
	// CloseTimeout bounds a graceful disconnect.
	CloseTimeout = 100 * time.Millisecond
)

// Querier runs SQL without parameters.
type Querier func(ctx context.Context, text string) ([]Row, error)

// On returns a querier for a connection. It returns the rows of the last statement.
func On(conn *pgx.Conn) Querier {
	return func(ctx context.Context, text string) ([]Row, error) {
		results, err := conn.PgConn().Exec(ctx, text).ReadAll()
		if err != nil || len(results) == 0 {
			return nil, err
		}
		return results[len(results)-1].Rows, nil
	}
}

// Int runs a query that returns one number.
func (q Querier) Int(ctx context.Context, text string) (int64, error) {
	s := One(q(ctx, text))
	n := s.Int()
	return n, s.Err
}

// Strings runs a query that returns one column.
func (q Querier) Strings(ctx context.Context, text string) ([]string, error) {
	rows, err := q(ctx, text)
	if err != nil {
		return nil, err
	}
	return Collect(rows, (*Scanner).Text)
}

// Dial opens a connection with a pool's configuration and hooks, outside the pool.
func Dial(ctx context.Context, pool *pgxpool.Pool) (conn *pgx.Conn, err error) {
	defer Package.Recover(&err)
	config := pool.Config()
	config.ConnConfig.OnNotification = nil
	if config.BeforeConnect != nil {
		if err := config.BeforeConnect(ctx, config.ConnConfig); err != nil {
			return nil, err
		}
	}
	conn, err = pgx.ConnectConfig(ctx, config.ConnConfig)
	if err == nil && config.AfterConnect != nil {
		if err := config.AfterConnect(ctx, conn); err != nil {
			Close(conn)
			return nil, err
		}
	}
	return conn, err
}

// Close closes a connection, even if the server does not respond.
func Close(conn *pgx.Conn) {
	ctx, cancel := context.WithTimeout(context.Background(), CloseTimeout)
	defer cancel()
	_ = conn.Close(ctx) // the socket is closed in any case
}
