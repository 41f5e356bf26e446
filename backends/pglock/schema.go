package pglock

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pgurl"
)

// SchemaVersion is the version of the tables and functions that this package uses.
const SchemaVersion = 5

// minServerVersion is the lowest supported server_version_num.
const minServerVersion = 120000

// All locks queue behind an upgrade that waits for a reader. An upgrade therefore waits
// briefly, and pauses between attempts.
const (
	upgradeAttempts    = 5
	upgradePause       = time.Second
	upgradeLockTimeout = time.Second
	// refreshLockTimeout is shorter, because every CreateSchema during a backup repeats the wait.
	refreshLockTimeout = 100 * time.Millisecond
)

// CreateSchema creates the tables and functions if they are missing, and upgrades
// those of an earlier version. Clients of that version then refuse to start. The role
// needs CREATE on the database, or on the schema if it exists. See also [GrantSQL].
//
// If the version is current and the role owns the tables, it installs newer function bodies
// and indexes, which older clients can use too. Locks work without them, so a refusal is no
// error: a backend then logs a warning, and its Check reports what is missing.
//
// It returns a [*ServerError] with [ProblemSchemaVersion] if the tables are newer, and
// with [ProblemNameCollision] if another table has one of their names. If a long
// reader such as a backup blocks an upgrade, the error matches [driver.ErrNotApplied]:
// try again later.
func CreateSchema(ctx context.Context, pool *pgxpool.Pool, opts *Options) error {
	b, err := New(pool, opts)
	if err != nil {
		return err
	}
	defer b.Close()
	return b.createSchema(ctx)
}

// CreateSchemaDB is [CreateSchema] for database/sql.
func CreateSchemaDB(ctx context.Context, db *sql.DB, opts *Options) error {
	b, err := NewDB(db, opts)
	if err != nil {
		return err
	}
	defer b.Close()
	return b.createSchema(ctx)
}

func (b *backend) createSchema(ctx context.Context) error {
	version, err := b.opts.checkVersion(ctx, b.queryText)
	if err == nil {
		return b.refreshSchema(ctx)
	}
	if older := version >= 1 && version < SchemaVersion; !older && problemOf(err) != ProblemNoSchema {
		return err
	}
	return b.applyWithRetries(ctx, b.opts.schema(), upgradeLockTimeout)
}

func (b *backend) applyWithRetries(ctx context.Context, text string, lockTimeout time.Duration) error {
	for attempt := 1; ; attempt++ {
		err := b.applySchema(ctx, text, lockTimeout)
		if attempt == upgradeAttempts || pgsql.State(err) != stateLockTimeout || task.Sleep(ctx, upgradePause) != nil {
			return err
		}
	}
}

// applySchema runs DDL in a transaction that excludes concurrent ones. Under READ COMMITTED,
// it sees what they created while it waited.
func (b *backend) applySchema(ctx context.Context, text string, lockTimeout time.Duration) error {
	c, err := b.conns.get(ctx)
	if err != nil {
		return err
	}
	defer c.release()
	err = c.script(ctx, "begin isolation level read committed; "+pgurl.LockSchemaSQL+
		"; set local lock_timeout = "+pgsql.Int(lockTimeout.Milliseconds())+";"+text+"; commit")
	if err == nil {
		return nil
	}
	if c.script(ctx, "rollback") != nil {
		c.discard()
	}
	switch pgsql.State(err) {
	case stateCollision:
		err = problem(ProblemNameCollision, err, "%s", collisionHint)
	case stateNoPrivilege:
		err = problem(ProblemPermission, err, "use a role that owns the schema %s or has CREATE on the database", pgsql.Quote(b.opts.Schema))
	}
	return fmt.Errorf("creating the tables: %w", b.opts.classify(err))
}

// verify is verifyAccess for table mode, which also warns of outdated functions.
func (o *Options) verify(ctx context.Context, query pgsql.Querier, needed []privileges) error {
	if err := o.verifyAccess(ctx, query, needed); err != nil {
		return err
	}
	return o.warnIfOutdated(ctx, query)
}

// verifyAccess checks the server version, the schema version and the role's privileges.
func (o *Options) verifyAccess(ctx context.Context, query pgsql.Querier, needed []privileges) error {
	query = query.OnPrimary()
	v, err := query.Int(ctx, "SELECT current_setting('server_version_num')")
	if err != nil {
		return err
	}
	if v < minServerVersion {
		return problem(ProblemTooOld, nil, "PostgreSQL %d.%d, must be %d or later", v/10000, v/100%100, minServerVersion/10000)
	}
	if _, err := o.checkVersion(ctx, query); err != nil {
		return err
	}
	return o.checkPrivileges(ctx, query, needed)
}

// checkVersion returns the schema's version or 0, with an error unless it is current.
func (o *Options) checkVersion(ctx context.Context, query pgsql.Querier) (int64, error) {
	meta, schema := o.name("meta"), pgsql.Quote(o.Schema)
	version, err := query.OnPrimary().Int(ctx, "SELECT version, floor FROM "+meta+" WHERE id = 1")
	switch {
	case pgsql.State(err) == stateNoColumn:
		err = problem(ProblemNameCollision, nil, "%s already exists and does not belong to dlm; %s", meta, collisionHint)
	case errors.Is(err, pgsql.ErrUnexpected):
		err = problem(ProblemSchemaVersion, nil, "the table %s has no row, and so no version", meta)
	case err != nil:
	case version < SchemaVersion:
		err = problem(ProblemSchemaVersion, nil, "the tables in %s have version %d, must have %d; %s", schema, version, SchemaVersion, applyHint)
	case version > SchemaVersion:
		err = problem(ProblemSchemaVersion, nil, "the tables in %s have version %d, but this program supports %d; upgrade dlm",
			schema, version, SchemaVersion)
	}
	return version, err
}
