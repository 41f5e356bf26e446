package pgjournal

import (
	"context"
	"errors"
	"fmt"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"

	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/history/internal/sqljournal"
	"github.com/go-dlm/dlm/internal/pgurl"
)

const undefinedTable = "42P01"

// setUp checks the format, and creates the tables if it may.
func (c *config) setUp(ctx context.Context, d *database, j *sqljournal.Journal) error {
	err := j.Check(ctx)
	if e, ok := errors.AsType[*pgconn.PgError](err); !ok || e.Code != undefinedTable {
		return err
	}
	if d.readOnly || !c.create {
		return fmt.Errorf("%w: table %s does not exist; the first writer creates it, unless create_schema is false",
			history.ErrNoJournal, c.table("meta"))
	}
	err = pgx.BeginTxFunc(ctx, d.pool, pgx.TxOptions{IsoLevel: pgx.ReadCommitted}, func(tx pgx.Tx) error { return c.createTables(ctx, tx, j) })
	if err != nil {
		return fmt.Errorf("cannot create the tables in schema %q; run `dlm schema apply`, or open the journal once as a role that may: %w",
			c.schema, pgurl.CauseFirst(err))
	}
	return j.Check(ctx)
}

func (c *config) createTables(ctx context.Context, tx pgx.Tx, j *sqljournal.Journal) error {
	// A client that hangs must not keep the lock, which the lock store's setup shares.
	if _, err := tx.Exec(ctx, "SET LOCAL idle_in_transaction_session_timeout = '5s'"); err != nil {
		return err
	}
	if _, err := tx.Exec(ctx, pgurl.LockSchemaSQL); err != nil {
		return err
	}
	var hasSchema, hasTables bool
	err := tx.QueryRow(ctx, `SELECT EXISTS (SELECT FROM pg_catalog.pg_namespace WHERE nspname = $1),
		EXISTS (SELECT FROM pg_catalog.pg_tables WHERE schemaname = $1 AND tablename = $2)`, c.schema, c.prefix+"meta").Scan(&hasSchema, &hasTables)
	if err != nil || hasTables {
		return err
	}
	statements := j.Schema()
	if !hasSchema { // IF NOT EXISTS would need the permission even if it exists
		statements = append([]sqljournal.Statement{{SQL: "CREATE SCHEMA " + pgx.Identifier{c.schema}.Sanitize()}}, statements...)
	}
	return tx.SendBatch(ctx, batchOf(statements)).Close()
}
