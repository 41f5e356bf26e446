package fence

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"

	"github.com/go-dlm/dlm/internal/fencetable"
)

// Dialect is a kind of SQL.
type Dialect int

// The dialects.
const (
	// PostgreSQL is PostgreSQL 9.6 or newer.
	PostgreSQL Dialect = iota + 1
	// SQLite is SQLite 3.24 or newer.
	SQLite
	// MySQL is MariaDB or MySQL with InnoDB and a single writable node. A
	// multi-primary cluster can accept two concurrent transactions. Only MariaDB
	// is tested.
	MySQL
)

// String returns the name of the dialect.
func (d Dialect) String() string {
	switch d {
	case PostgreSQL:
		return "PostgreSQL"
	case SQLite:
		return "SQLite"
	case MySQL:
		return "MySQL"
	}
	return fmt.Sprintf("Dialect(%d)", int(d))
}

// SQLOptions are options of [NewSQL].
type SQLOptions struct {
	// Table stores the highest tokens. It is "name" or "schema.name"; in MySQL the
	// schema is a database. Each part has up to 63 lowercase letters, digits and
	// underscores, and does not start with a digit. Reserved words are allowed.
	// Defaults to "dlm_fence".
	//
	// Without a schema, the name follows the transaction's search_path or USE, like
	// the names of your own tables. Give one if writers of the same data differ in that.
	Table string
	// MaxWait limits how long a check waits for other transactions. It then fails
	// with [ErrBlocked]. Defaults to 30s; a negative value means no limit.
	MaxWait time.Duration
	// Grace is how long a check waits for a transaction with a lower token, before
	// it has PostgreSQL end that transaction's session. Half of the session's
	// lock_timeout or statement_timeout applies if that is shorter. Defaults to 5s.
	// With a negative value, the guard ends no session, and its own are not ended.
	// Other dialects ignore it.
	Grace time.Duration
}

// SQL guards writes in database transactions. Its table must be in the same
// database as the data; see [SQL.Schema]. It is safe for concurrent use.
//
// A row with its own token column needs no guard; see [Affected].
type SQL struct {
	dialect               Dialect
	table                 string // quoted
	schema, admit, lookUp string
	tryTurn               string // empty unless stale transactions are ended
	maxWait, grace        time.Duration
}

// Tx is a transaction, such as [*sql.Tx]. The guard never calls Commit or
// Rollback. They exclude [*sql.DB], which would commit the check separately
// from the write.
type Tx interface {
	ExecContext(ctx context.Context, query string, args ...any) (sql.Result, error)
	QueryRowContext(ctx context.Context, query string, args ...any) *sql.Row
	Commit() error
	Rollback() error
}

var _ Tx = (*sql.Tx)(nil)

// Executor adapts a driver's transaction to [SQL.CheckWith]. Both methods must
// run in the transaction that writes the data.
type Executor interface {
	// Exec runs a statement and returns the number of rows that it affected.
	Exec(ctx context.Context, query string, args ...any) (rows int64, err error)
	// QueryInt64 runs a query whose result is one integer. It returns 0 with an error.
	QueryInt64(ctx context.Context, query string, args ...any) (int64, error)
}

// sqlExecutor adapts a transaction of database/sql.
type sqlExecutor struct{ tx Tx }

func (e sqlExecutor) Exec(ctx context.Context, query string, args ...any) (int64, error) {
	result, err := e.tx.ExecContext(ctx, query, args...)
	if err != nil {
		return 0, err
	}
	return result.RowsAffected()
}

func (e sqlExecutor) QueryInt64(ctx context.Context, query string, args ...any) (n int64, err error) {
	err = e.tx.QueryRowContext(ctx, query, args...).Scan(&n)
	return n, err
}

var tableName = regexp.MustCompile(`^[a-z_][a-z0-9_]{0,62}(\.[a-z_][a-z0-9_]{0,62})?$`)

// NewSQL returns a guard without contacting the database. Nil options mean the
// defaults. The error matches [dlm.ErrInvalid] if the dialect or the table name
// is invalid.
func NewSQL(dialect Dialect, opts *SQLOptions) (*SQL, error) {
	if opts == nil {
		opts = &SQLOptions{}
	}
	table := cmp.Or(opts.Table, fencetable.Name)
	if !tableName.MatchString(table) {
		return nil, invalidf("Table is %q, must be a lowercase name or schema.name", table)
	}
	quote := `"`
	if dialect == MySQL {
		quote = "`"
	}
	table = quote + strings.ReplaceAll(table, ".", quote+"."+quote) + quote
	g := &SQL{dialect: dialect, table: table, maxWait: opts.MaxWait, grace: cmp.Or(opts.Grace, defaultGrace)}
	// A row that is there is locked until the transaction ends, also if its token
	// stays as it is; so a higher token waits until the write is done.
	switch dialect {
	case PostgreSQL:
		g.schema = "CREATE TABLE IF NOT EXISTS " + table + fencetable.PostgreSQL
		g.admit = "INSERT INTO " + table + " AS f (resource, token) VALUES ($1, $2) " +
			"ON CONFLICT (resource) DO UPDATE SET token = excluded.token WHERE f.token <= excluded.token"
		g.lookUp = "SELECT token FROM " + table + " WHERE resource = $1"
		if g.grace > 0 {
			g.tryTurn = fmt.Sprintf(tryTurnSQL, table, maxTurns)
		}
	case SQLite:
		g.schema = "CREATE TABLE IF NOT EXISTS " + table + fencetable.SQLite
		g.admit = "INSERT INTO " + table + " AS f (resource, token) VALUES (?, ?) " +
			"ON CONFLICT (resource) DO UPDATE SET token = excluded.token WHERE f.token <= excluded.token"
		g.lookUp = "SELECT token FROM " + table + " WHERE resource = ?"
	case MySQL:
		g.schema = "CREATE TABLE IF NOT EXISTS " + table + fencetable.MySQL
		g.admit = "INSERT INTO " + table + " (resource, token) VALUES (?, ?) " +
			"ON DUPLICATE KEY UPDATE token = GREATEST(token, VALUES(token))"
		// The newest version, which a plain SELECT need not see.
		g.lookUp = "SELECT token FROM " + table + " WHERE resource = ? FOR UPDATE"
	default:
		return nil, invalidf("unknown dialect %v", dialect)
	}
	return g, nil
}

// Schema returns the statement that creates the table if it does not exist. Run
// it in a migration rather than at startup: in PostgreSQL it can fail when two
// sessions run it concurrently. The command dlm schema apply creates the default
// table in the database of the locks.
//
// The table has one row per resource. Do not delete a row while a process could
// still write with an old token.
func (g *SQL) Schema() string { return g.schema }

// Check checks the token in the transaction that writes. Make it the first
// statement, and roll back if it fails. After a successful Check, other checks of
// the resource wait until the transaction ends. The commit records the token, and
// can still fail.
//
// A process can pause inside its transaction. In PostgreSQL, the next holder's check
// then ends that session after [SQLOptions.Grace], and proceeds. A transaction is
// never ended for a token that is not higher than its own, however long it takes.
// The next holder needs the same role or pg_signal_backend, and the resource must be
// among the first 16 that each transaction has checked.
//
// Otherwise the check fails after [SQLOptions.MaxWait], or the database's own lock
// timeout. To have the server end a paused transaction, add
// idle_write_transaction_timeout=SECONDS to a MariaDB DSN, or wait_timeout=SECONDS
// to a MySQL one.
//
// The error matches [ErrStale] if a higher token has been accepted, [ErrBlocked]
// after MaxWait, and [dlm.ErrInvalid] if an argument is invalid. Other errors come
// from the database. After a serialization failure, SQLITE_BUSY or a MySQL deadlock,
// retry the whole transaction.
//
// Check is correct at every isolation level. At MySQL's READ UNCOMMITTED, the
// transaction's own reads may still be dirty.
func (g *SQL) Check(ctx context.Context, tx Tx, resource string, token int64) error {
	if tx == nil {
		return invalidf("transaction is nil")
	}
	return g.CheckWith(ctx, sqlExecutor{tx}, resource, token)
}

// CheckWith is [SQL.Check] for a driver that does not use database/sql. For pgx,
// use package [github.com/go-dlm/dlm/fence/pgxfence].
func (g *SQL) CheckWith(ctx context.Context, tx Executor, resource string, token int64) error {
	if err := Validate(resource, token); err != nil {
		return err
	}
	switch {
	case ctx == nil:
		return invalidf("context is nil")
	case tx == nil:
		return invalidf("transaction is nil")
	}
	wait, cancel := limitWait(ctx, resource, g.maxWait)
	defer cancel()
	err := g.check(wait, tx, resource, token)
	if err != nil && !errors.Is(err, ErrStale) && errors.Is(context.Cause(wait), ErrBlocked) {
		return context.Cause(wait)
	}
	return err
}

func (g *SQL) check(ctx context.Context, tx Executor, resource string, token int64) error {
	if g.tryTurn != "" {
		if err := g.takeTurn(ctx, tx, resource, token); err != nil {
			return err
		}
	}
	rows, err := tx.Exec(ctx, g.admit, []byte(resource), token)
	if err != nil {
		return err
	}
	if g.dialect != MySQL {
		err := Affected(resource, token, rows)
		if stale, ok := errors.AsType[*StaleError](err); ok {
			// The token is stale even if the highest one cannot be read.
			stale.Highest, _ = tx.QueryInt64(ctx, g.lookUp, []byte(resource))
		}
		return err
	}
	// MySQL's row count depends on a client option and does not show whether the
	// token was accepted. The row is locked by now, so read it back.
	highest, err := tx.QueryInt64(ctx, g.lookUp, []byte(resource))
	if err != nil {
		return err
	}
	if highest > token {
		return &StaleError{Resource: resource, Token: token, Highest: highest}
	}
	return nil
}

// Statement returns the statement that [SQL.Check] executes, for callers that run
// it themselves. Run it in the transaction that writes, and pass its row count to
// [Affected]. Roll back if either fails. [SQL.CheckWith] does all that, and also
// reports the highest token and limits the wait for a paused holder.
//
// The error matches [dlm.ErrInvalid] if an argument is invalid. For MySQL, which
// needs two statements, it matches [errors.ErrUnsupported].
func (g *SQL) Statement(resource string, token int64) (query string, args []any, err error) {
	if err := Validate(resource, token); err != nil {
		return "", nil, err
	}
	if g.dialect == MySQL {
		return "", nil, fmt.Errorf("dlm: a fence of %v takes two statements, see SQL.Check: %w", g.dialect, errors.ErrUnsupported)
	}
	return g.admit, []any{[]byte(resource), token}, nil
}

// Affected interprets the row count of a conditional write. It returns nil for
// one or more rows, and a [*StaleError] for none. Use it with [SQL.Statement], or
// for a row with its own token column (bigint NOT NULL DEFAULT 0):
//
//	UPDATE item SET stock = $1, fence = $2 WHERE id = $3 AND fence <= $2
//
// One such statement needs no transaction. A missing row is reported as a stale
// token. If the new value depends on a read, store the token in the row before
// reading, or use [SQL.Check]. Otherwise an earlier holder can write in between.
//
// With MySQL, the client must count matched rows instead of changed rows
// (clientFoundRows in go-sql-driver).
//
// A negative count returns an error that matches [errors.ErrUnsupported].
func Affected(resource string, token, rows int64) error {
	switch {
	case rows < 0:
		return fmt.Errorf("dlm: the driver does not say how many rows were written: %w", errors.ErrUnsupported)
	case rows == 0:
		return &StaleError{Resource: resource, Token: token}
	}
	return nil
}
