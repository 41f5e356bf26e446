// Package pgjournal keeps the history of locks in PostgreSQL, for writers on many hosts.
// Import it for its URL schemes:
//
//	import _ "github.com/go-dlm/dlm/history/pgjournal"
//
//	recorder, err := history.Open("postgres://db.internal/app?password_file=/run/secrets/db", nil)
//
// It takes the URLs of the PostgreSQL store, and max_age, max_size and rate. The first writer
// creates the tables, unless create_schema is false. Their schema is dlm_history by default.
package pgjournal

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/history/internal/sqljournal"
	"github.com/go-dlm/dlm/internal/pgurl"
)

func init() { history.Register(parseURL, "postgres", "postgresql") }

const (
	defaultSchema = "dlm_history"
	// idleTime is how long an unused connection stays open.
	idleTime = 30 * time.Second
)

// config is a parsed URL.
type config struct {
	pool           *pgxpool.Config
	schema, prefix string
	create         bool
	retention      sqljournal.Retention
}

func parseURL(text string, env dlmurl.Env) (*history.Location, error) {
	pool, u, err := pgurl.Parse(text, env, sqljournal.Params...)
	if err != nil {
		return nil, err
	}
	c := &config{pool: pool, create: !u.Params.Has("create_schema") || u.Bool("create_schema")}
	schema, prefix := pgurl.Names(u)
	c.schema, c.prefix = cmp.Or(schema, defaultSchema), prefix+"history_"
	loc := &history.Location{Name: "postgres", Addrs: pgurl.Addrs(pool.ConnConfig), Open: c.open, Schema: c.newSetup()}
	c.retention, loc.Rate = sqljournal.TakeParams(u)
	for _, name := range pgurl.StoreParams { // so that a store's URL works unchanged
		u.Take(name)
	}
	// Without prepared statements, the journal works behind any pooler.
	reload := pool.BeforeConnect
	pool.BeforeConnect = func(ctx context.Context, conn *pgx.ConnConfig) (err error) {
		if reload != nil {
			err = reload(ctx, conn)
		}
		conn.DefaultQueryExecMode = pgx.QueryExecModeExec
		return err
	}
	pool.MaxConnIdleTime, pool.HealthCheckPeriod = idleTime, idleTime
	return loc, u.Finish()
}

func (c *config) open(ctx context.Context, access history.Access) (history.Journal, error) {
	pool, err := pgurl.NewPool(context.WithoutCancel(ctx), c.pool.Copy())
	if err != nil {
		return nil, err
	}
	d := &database{pool: pool, holds: c.table("holds"), readOnly: access == history.ReadOnly}
	j := c.newJournal(d)
	if err := c.setUp(ctx, d, j); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return j, nil
}

func (c *config) newJournal(db sqljournal.DB) *sqljournal.Journal {
	return sqljournal.New(db, &sqljournal.Dialect{
		Table: c.table, Index: func(name string) string { return pgx.Identifier{c.prefix + name}.Sanitize() },
		Bytes: "bytea", Max: "greatest", Min: "least", Contains: "position(CAST(%[2]s AS bytea) IN %[1]s) > 0",
	}, c.retention)
}

func (c *config) table(name string) string {
	return pgx.Identifier{c.schema, c.prefix + name}.Sanitize()
}
