//go:build long

package pglock_test

import (
	"context"
	"testing"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/stdlib"

	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/tests/servers"
)

// overDB opens backends over database/sql.
func overDB(url string) opener {
	return func(suite testing.TB, dial pgconnDial, name string) backends {
		config, err := pgx.ParseConfig(named(url, name))
		if err != nil {
			suite.Fatal(err)
		}
		config.DialFunc = dial
		db := stdlib.OpenDB(*config)
		db.SetMaxOpenConns(8)
		db.SetMaxIdleConns(8)
		suite.Cleanup(func() { db.Close() })
		warm(suite, func() (func(string) error, func(), error) {
			conn, err := db.Conn(context.Background())
			if err != nil {
				return nil, nil, err
			}
			run := func(text string) error {
				_, err := conn.ExecContext(context.Background(), text)
				return err
			}
			return run, func() { conn.Close() }, nil
		}, name)
		return backends{
			open: func(_ testing.TB, opts *pglock.Options) (driver.Backend, error) {
				o := *opts
				o.PollInterval = 50 * time.Millisecond
				return pglock.NewDB(db, &o)
			},
			resting: func() int {
				stats := db.Stats()
				if stats.InUse > 0 {
					return -1
				}
				return stats.OpenConnections
			},
			close: func() { db.Close() },
		}
	}
}

func TestConformancePgBouncer(t *testing.T) {
	t.Parallel()
	s := servers.StartPostgres(t, nil)
	p := servers.StartPgBouncer(t, s, "transaction", 24)
	connect := func(suite testing.TB, dial pgconnDial, name string) backends {
		b := overPool(p.URL("postgres"))(suite, dial, name)
		open := b.open
		b.open = func(tb testing.TB, opts *pglock.Options) (driver.Backend, error) {
			o := *opts
			o.PollInterval = 50 * time.Millisecond
			b, err := open(tb, &o)
			if err != nil {
				return nil, err
			}
			// It has nothing to tell behind a pooler in transaction mode.
			return drivertest.Hide(b, drivertest.Hidden{Notifier: true}), nil
		}
		return b
	}
	drivertest.Run(t, newShelf(t, s, p.Addr(), 2*unit, connect).harness)
}

func TestConformancePgSQL(t *testing.T) {
	t.Parallel()
	s := servers.StartPostgres(t, nil)
	drivertest.Run(t, newShelf(t, s, s.Addr(), 2*unit, overDB(s.URL("postgres"))).harness)
}
