package mysqllock

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/mysqlurl"
	"github.com/go-dlm/dlm/internal/storeurl"
)

func init() { dlmurl.Register(parseURL, "mysql", "mariadb") }

// mysqlURL is a parsed URL or DSN. It is the connector of its pools.
type mysqlURL struct {
	*mysqlurl.URL
	opts   Options
	create bool
}

func parseURL(text string, env dlmurl.Env) (*dlmurl.Store, error) {
	m := &mysqlURL{}
	var err error
	m.URL, err = mysqlurl.Parse(text, env, func(u *storeurl.URL) { m.create, m.opts = u.Bool("create_schema"), takeOptions(u) })
	if err != nil {
		return nil, err
	}
	m.opts.Table, m.opts.Prefix = m.Table, m.Prefix
	store := &dlmurl.Store{Name: "mysql", Addrs: []string{m.Config.Addr}, NegotiatesTLS: true, Schema: m, Open: m.open}
	if m.create {
		store.Notes = []driver.Finding{{
			Check: "create_schema", Detail: "with create_schema=true, every command, including doctor, creates the table if needed",
		}}
	}
	return store, nil
}

// takeOptions takes mysqlurl.StoreParams.
func takeOptions(u *storeurl.URL) Options {
	return Options{
		LivenessWindow:    u.Duration("liveness_window", 10*time.Millisecond, time.Hour),
		PollInterval:      u.Duration("poll_interval", time.Millisecond, time.Minute),
		ClockSkew:         u.Duration("clock_skew", 0, time.Hour),
		IgnoreServerClock: u.Params.Has("server_clock") && !u.Bool("server_clock"),
		AllowMultiPrimary: u.Bool("allow_multi_primary"),
		TokenOffset:       u.TokenOffset(),
	}
}

func (m *mysqlURL) open(ctx context.Context) (driver.Backend, error) {
	db := sql.OpenDB(m)
	db.SetMaxOpenConns(m.PoolSize)
	db.SetMaxIdleConns(m.PoolSize)
	db.SetConnMaxIdleTime(time.Minute)
	if m.create {
		if err := CreateSchema(ctx, db, &m.opts); err != nil {
			return nil, errors.Join(err, db.Close())
		}
	}
	b, err := New(db, &m.opts)
	if err == nil {
		b.store.private = true
		b.store.reserve.private = true
	}
	return storeurl.Adopt(b, err, func() error {
		_ = db.Close() // it reports connections that were broken already
		return nil
	})
}

// SQL implements dlmurl.Schema.
func (m *mysqlURL) SQL(accounts ...string) (string, error) {
	text, err := SchemaSQL(&m.opts)
	if err != nil {
		return "", err
	}
	for _, account := range accounts {
		grant, err := GrantSQL(account, &m.opts)
		if err != nil {
			return "", err
		}
		text += "\n" + grant
	}
	return text, nil
}

// Apply implements dlmurl.Schema.
func (m *mysqlURL) Apply(ctx context.Context, accounts ...string) error {
	db := sql.OpenDB(m)
	defer db.Close()
	s, err := newStore(db, &m.opts)
	if err != nil {
		return err
	}
	grants := make([]string, len(accounts))
	for i, account := range accounts {
		if grants[i], err = s.opts.grantStatement(account); err != nil {
			return err
		}
	}
	if err := s.createSchema(ctx); err != nil {
		return err
	}
	for i, grant := range grants {
		if err := s.administer(ctx, grant, "GRANT OPTION"); err != nil {
			return fmt.Errorf("the table exists, but granting permissions to %s failed; check that the account exists: %w", accounts[i], err)
		}
	}
	return nil
}
