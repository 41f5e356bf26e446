package pglock

import (
	"context"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/pgurl"
	"github.com/go-dlm/dlm/internal/storeurl"
)

func init() { dlmurl.Register(parseURL, "postgres", "postgresql") }

// postgresURL is a parsed URL or libpq key=value string.
type postgresURL struct {
	pool     *pgxpool.Config
	opts     Options
	advisory *AdvisoryOptions // nil for locks in tables
	create   bool
}

func parseURL(text string, env dlmurl.Env) (*dlmurl.Store, error) {
	p, err := newPostgresURL(text, env)
	if err != nil {
		return nil, err
	}
	store := &dlmurl.Store{Name: "postgres", Addrs: pgurl.Addrs(p.pool.ConnConfig), NegotiatesTLS: true, Schema: p, Open: p.open}
	if p.create {
		store.Notes = []driver.Finding{{
			Check:  "create_schema",
			Detail: "with create_schema=true, every command, including doctor, creates or upgrades the tables if needed",
		}}
	}
	return store, nil
}

func newPostgresURL(text string, env dlmurl.Env) (*postgresURL, error) {
	pool, u, err := pgurl.Parse(text, env)
	if err != nil {
		return nil, err
	}
	p := &postgresURL{pool: pool, create: u.Bool("create_schema")}
	p.opts.Schema, p.opts.Prefix = pgurl.Names(u)
	p.opts.TokenOffset = u.TokenOffset()
	p.takeMode(u)
	// Table mode detects a pooler by itself.
	if u.Bool("pgbouncer") && p.advisory != nil {
		u.Failf("mode=advisory needs its own session and cannot be combined with pgbouncer=true; connect directly")
	}
	return p, u.Finish()
}

func (p *postgresURL) takeMode(u *storeurl.URL) {
	switch mode, given := u.Take("mode"); {
	case mode == "advisory":
		p.advisory = &AdvisoryOptions{
			Schema: p.opts.Schema, Prefix: p.opts.Prefix, SessionTimeout: u.Duration("session_timeout", 2*time.Second, time.Hour),
			TokenOffset: p.opts.TokenOffset,
		}
		for _, name := range []string{"liveness_window", "keep_tokens", "poll_interval"} {
			if u.Params.Has(name) {
				u.Failf("parameter %s cannot be combined with mode=advisory", name)
			}
		}
	case given && mode != "table":
		u.Failf("parameter mode is %q, must be table or advisory", mode)
	case u.Params.Has("session_timeout"):
		u.Failf("parameter session_timeout needs mode=advisory")
	default:
		p.opts.LivenessWindow = u.Duration("liveness_window", 100*time.Millisecond, time.Hour)
		p.opts.KeepTokens = u.Duration("keep_tokens", time.Minute, 366*24*time.Hour)
		p.opts.PollInterval = u.Duration("poll_interval", 10*time.Millisecond, time.Minute)
	}
}

func (p *postgresURL) open(ctx context.Context) (driver.Backend, error) {
	pool, err := pgurl.NewPool(context.WithoutCancel(ctx), honorSkipPing(p.pool.Copy()))
	if err != nil {
		return nil, err
	}
	b, err := p.newBackend(ctx, pool)
	return storeurl.Adopt(b, err, func() error {
		pgurl.ClosePool(pool)
		return nil
	})
}

func (p *postgresURL) newBackend(ctx context.Context, pool *pgxpool.Pool) (driver.Backend, error) {
	if p.create {
		if err := CreateSchema(ctx, pool, &p.opts); err != nil {
			return nil, err
		}
	}
	if p.advisory != nil {
		pool.Reset() // the session has a connection of its own
		return NewAdvisory(pool, p.advisory)
	}
	return newOwning(pool, &p.opts)
}
