// Package pgxfence checks fencing tokens in PostgreSQL transactions of pgx.
//
// It runs the same statements on the same table as [fence.SQL], so programs that
// use pgx and programs that use database/sql can guard one resource. Package
// [fence] describes what a guard guarantees.
//
// The table must be in the same database as the data; see [Guard.Schema]. The
// locks can be in any store.
package pgxfence

import (
	"context"
	"fmt"

	"github.com/jackc/pgx/v5"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/fence"
)

// Guard rejects transactions whose fencing token is stale. It is safe for
// concurrent use.
type Guard struct{ sql *fence.SQL }

// Beginner starts transactions. *pgxpool.Pool, *pgxpool.Conn and [*pgx.Conn]
// implement it.
type Beginner interface {
	Begin(ctx context.Context) (pgx.Tx, error)
}

// New returns a guard without contacting the database. Nil options mean the
// defaults. The error matches [dlm.ErrInvalid] if the table name is invalid.
func New(opts *fence.SQLOptions) (*Guard, error) {
	sql, err := fence.NewSQL(fence.PostgreSQL, opts)
	if err != nil {
		return nil, err
	}
	return &Guard{sql}, nil
}

// Schema returns the statement that creates the guard's table. Run it in a
// migration, or run dlm schema apply; see [fence.SQL.Schema].
func (g *Guard) Schema() string { return g.sql.Schema() }

// Check checks the token in tx, and locks the resource's record until tx ends.
// Make it the first statement of the transaction, and roll back if it fails.
// Rolling back to an earlier savepoint undoes the check.
//
// A stale token returns a [*fence.StaleError]. [fence.SQL.Check] describes the
// other errors, the isolation levels, and the wait for a paused holder.
func (g *Guard) Check(ctx context.Context, tx pgx.Tx, resource string, token int64) error {
	if tx == nil {
		return errNil("transaction")
	}
	return g.sql.CheckWith(ctx, executor{tx}, resource, token)
}

// Do begins a transaction, checks the token and calls fn. It commits if fn
// returns nil, and rolls back otherwise. If the token is stale, Do returns a
// [*fence.StaleError] without calling fn.
//
// If an earlier holder is paused inside its transaction, Do ends that transaction
// after 5s. If it cannot, it fails with [fence.ErrBlocked] after 30s. See
// [fence.SQLOptions].
//
// Do does not retry. To choose the isolation level, begin the transaction
// yourself and call [Guard.Check].
func (g *Guard) Do(ctx context.Context, db Beginner, resource string, token int64, fn func(pgx.Tx) error) error {
	switch {
	case ctx == nil:
		return errNil("context")
	case db == nil:
		return errNil("database")
	case fn == nil:
		return errNil("function")
	}
	if err := fence.Validate(resource, token); err != nil {
		return err
	}
	return pgx.BeginFunc(ctx, db, func(tx pgx.Tx) error {
		if err := g.Check(ctx, tx, resource, token); err != nil {
			return err
		}
		return fn(tx)
	})
}

func errNil(argument string) error { return fmt.Errorf("%w: %s is nil", dlm.ErrInvalid, argument) }

// executor adapts a pgx transaction to [fence.Executor].
type executor struct{ tx pgx.Tx }

func (e executor) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	tag, err := e.tx.Exec(ctx, query, args...)
	return tag.RowsAffected(), err
}

func (e executor) QueryInt64(ctx context.Context, query string, args ...any) (n int64, err error) {
	err = e.tx.QueryRow(ctx, query, args...).Scan(&n)
	return n, err
}
