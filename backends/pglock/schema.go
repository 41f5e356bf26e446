package pglock

import (
	"context"
	"database/sql"
	_ "embed" // of schema.sql
	"fmt"
	"regexp"
	"strconv"
	"strings"
	"sync"
	"sync/atomic"
	"time"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/driver"
)

// SchemaVersion is the version of tables and functions that this version of the
// package works with.
const SchemaVersion = 5

// oldest is the oldest version of PostgreSQL that the functions are made for, as
// server_version_num.
const oldest = 120000

// All locks wait behind a change of a table that waits for whoever reads it. So it does
// not wait for long, and is tried a few times, with pauses in which the others go on.
const (
	schemaTries = 5
	schemaPause = time.Second
)

// stateLockTimeout is the SQLSTATE of a wait that took longer than lock_timeout.
const stateLockTimeout = "55P03"

// schemaText makes the tables with the default options.
//
//go:embed schema.sql
var schemaText string

// schemaNames finds in it what depends on the options.
var schemaNames = regexp.MustCompile(`'dlm\.[a-z_0-9]+'|\bdlm\.([a-z_0-9]+)|'dlm'|SCHEMA dlm\b|INDEX IF NOT EXISTS ([a-z_]+)`)

// SchemaSQL returns the statements that create or upgrade the tables and functions,
// for a migration tool. They are idempotent; run them in one transaction. Of the
// options, only Schema and Prefix are used; nil means the defaults.
//
// If locks are in use, set lock_timeout to about one second and retry on failure.
// Otherwise the migration waits for long readers such as a backup, and all locks wait
// behind it.
func SchemaSQL(opts *Options) (string, error) {
	o, err := opts.withDefaults()
	if err != nil {
		return "", err
	}
	return o.schema(), nil
}

// schemaMatches returns the positions of schemaNames in schemaText.
var schemaMatches = sync.OnceValue(func() [][]int { return schemaNames.FindAllStringIndex(schemaText, -1) })

func (o *Options) schema() string {
	var text strings.Builder
	end := 0
	for _, match := range schemaMatches() {
		text.WriteString(schemaText[end:match[0]])
		end = match[1]
		text.WriteString(o.rename(schemaText[match[0]:end]))
	}
	return text.String() + schemaText[end:]
}

// rename applies Schema and Prefix to a match of schemaNames.
func (o *Options) rename(s string) string {
	switch {
	case s == "'dlm'":
		return literal(quote(o.Schema))
	case strings.HasPrefix(s, "'"):
		return literal(o.name(strings.Trim(strings.TrimPrefix(s, "'dlm."), "'")))
	case strings.HasPrefix(s, "SCHEMA"):
		return "SCHEMA " + quote(o.Schema)
	case strings.HasPrefix(s, "INDEX"):
		return "INDEX IF NOT EXISTS " + quote(o.Prefix+s[strings.LastIndexByte(s, ' ')+1:])
	}
	return o.name(strings.TrimPrefix(s, "dlm."))
}

// literal makes a text one of SQL.
func literal(text string) string { return "'" + strings.ReplaceAll(text, "'", "''") + "'" }

// CreateSchema creates the tables and functions if they are missing, and upgrades
// those of an earlier version. Clients of that version then refuse to start. The role
// needs CREATE on the database, or on the schema if it exists. See also [GrantSQL].
//
// It returns a [*ServerError] with [ProblemSchemaVersion] if the tables are newer, and
// with [ProblemNameCollision] if another table has one of their names. If a long
// reader such as a backup blocks an upgrade, the error matches [driver.ErrNotApplied]:
// try again later.
func CreateSchema(ctx context.Context, pool *pgxpool.Pool, opts *Options) error {
	if pool == nil {
		return invalidf("pool is nil")
	}
	return createSchema(ctx, newPgxDatabase(pool), opts)
}

// CreateSchemaDB is [CreateSchema] for database/sql.
func CreateSchemaDB(ctx context.Context, db *sql.DB, opts *Options) error {
	if db == nil {
		return invalidf("db is nil")
	}
	return createSchema(ctx, &sqlDatabase{db: db}, opts)
}

func createSchema(ctx context.Context, db database, opts *Options) error {
	o, err := opts.withDefaults()
	if err != nil {
		return err
	}
	c := newCalls(db, &o)
	version, err := o.found(ctx, c.ask)
	switch {
	case is(err, ProblemNoSchema):
	case err != nil:
		return err
	case version < 1 || version >= SchemaVersion:
		return o.fits(version)
	}
	s, err := c.connect(ctx)
	if err != nil {
		return err
	}
	defer s.release()
	for try := 1; ; try++ {
		// Others may be about to do the same.
		err = s.run(ctx, "begin; select pg_advisory_xact_lock("+strconv.FormatInt(lockNumber("dlm schema"), 10)+
			"); set local lock_timeout = '1s';"+o.schema()+"; commit")
		if err == nil {
			return nil
		}
		if undo := s.run(context.WithoutCancel(ctx), endSQL); undo != nil || try == schemaTries || state(err) != stateLockTimeout {
			return fmt.Errorf("creating the tables: %w", o.classifyDDL(err)) // after a failed undo the connection is closed
		}
		pause := time.NewTimer(schemaPause)
		select {
		case <-pause.C:
		case <-ctx.Done():
			pause.Stop()
			return fmt.Errorf("creating the tables: %w", o.classify(err))
		}
	}
}

// classifyDDL is classify for the statements that create the schema.
func (o *Options) classifyDDL(err error) error {
	switch state(err) {
	case stateCollision:
		return problem(ProblemNameCollision, err, "%s", collisionHint)
	case stateNoRight:
		return problem(ProblemPermission, err, "use a role that owns the schema %s or has CREATE on the database", quote(o.Schema))
	}
	return o.classify(err)
}

// asker makes one statement without parameters.
type asker func(ctx context.Context, text string) ([]row, error)

// version checks the version of the tables.
func (o *Options) version(ctx context.Context, ask asker) error {
	version, err := o.found(ctx, ask)
	if err != nil {
		return err
	}
	return o.fits(version)
}

// found reads the version of the tables.
func (o *Options) found(ctx context.Context, ask asker) (int64, error) {
	// That the user may not look into a schema is not the same as that there is
	// none, see classify.
	rows, err := ask(ctx, "SELECT version, floor FROM "+o.name("meta")+" WHERE id = 1")
	if state(err) == stateNoColumn {
		return 0, problem(ProblemNameCollision, nil, "%s already exists and does not belong to dlm; %s", o.name("meta"), collisionHint)
	}
	if err != nil {
		return 0, err
	}
	if len(rows) != 1 {
		return 0, problem(ProblemSchemaVersion, nil, "the table %s has no row, and so no version", o.name("meta"))
	}
	f := &scanner{row: rows[0]}
	return f.int(), f.err
}

// fits says whether this package works with a version of the tables.
func (o *Options) fits(version int64) error {
	switch {
	case version < SchemaVersion:
		return problem(ProblemSchemaVersion, nil, "the tables in %s have version %d, must have %d; %s",
			quote(o.Schema), version, SchemaVersion, applyHint)
	case version > SchemaVersion:
		return problem(ProblemSchemaVersion, nil, "the tables in %s have version %d, but this program supports %d; upgrade dlm",
			quote(o.Schema), version, SchemaVersion)
	}
	return nil
}

// tag tells the statements of backends with other options apart, which may use
// the same connections.
func (o *Options) tag() string { return o.channel(" ")[4:16] }

// setup is what a backend finds out before the first call.
type setup struct {
	done atomic.Bool
	turn chan struct{} // has room for the one who looks
}

const lookSQL = `SELECT current_setting('server_version_num'), current_setting('default_transaction_isolation'),
	pg_backend_pid()::text, pg_is_in_recovery()::text, current_setting('default_transaction_read_only')`

// ready looks at the server unless that was done. It fails if the server or the
// tables do not do for locks; the next call then looks again.
func (b *backend) ready(ctx context.Context) error {
	s := &b.setup
	if s.done.Load() {
		return nil
	}
	select {
	case s.turn <- struct{}{}:
	case <-ctx.Done():
		return fmt.Errorf("%w: pglock: checking the server: %w", driver.ErrNotApplied, ctx.Err())
	}
	defer func() { <-s.turn }()
	if s.done.Load() {
		return nil
	}
	if err := b.look(ctx); err != nil {
		return notApplied(err)
	}
	s.done.Store(true)
	return nil
}

func (b *backend) look(ctx context.Context) error {
	s, err := b.calls.connect(ctx)
	if err != nil {
		return err
	}
	pid := s.pid()
	rows, err := b.calls.on(ctx, s, "", &statement{sql: lookSQL})
	if err != nil {
		return err
	}
	if len(rows) != 1 || len(rows[0]) != 5 {
		return errStrange
	}
	f := &scanner{row: rows[0]}
	if v := f.int(); v < oldest {
		return problem(ProblemTooOld, nil, "PostgreSQL %d.%d, must be %d or later", v/10000, v/100%100, oldest/10000)
	}
	if f.text() != "read committed" {
		b.calls.db.careful()
	}
	// A pooler makes up the number that it gives out.
	if f.int() == int64(pid) {
		b.calls.db.direct()
	}
	if err := b.opts.version(ctx, b.calls.ask); err != nil {
		return err
	}
	if err := b.opts.checkPrivileges(ctx, b.calls.ask, tablePrivileges); err != nil {
		return err
	}
	return b.calls.clock.refresh(ctx, b.calls.ask)
}
