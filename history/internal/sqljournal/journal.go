// Package sqljournal implements history.Journal once for SQLite, PostgreSQL and MySQL.
//
// Times are stored as Unix microseconds, and users' text as bytes.
package sqljournal

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"time"

	"github.com/go-dlm/dlm/history"
)

// Version is the stored format.
const Version = 1

// Tables are the names that [Dialect.Table] is given.
var Tables = []string{"meta", "holds", "writers", "runs", "gaps"}

// ErrNoSpace reports that records must be deleted before more can be added.
var ErrNoSpace = errors.New("the disk is almost full")

// Statement is SQL with the placeholders $1, $2 and so on. Arguments are int64 or []byte.
type Statement struct {
	SQL  string
	Args []any
}

// Growth says how much space a transaction needs.
type Growth int

const (
	// Adds is for a transaction that adds holds.
	Adds Growth = iota
	// Reuses is for one that changes or deletes them. It needs space only for its log.
	Reuses
	// Notes is for the single row that says that holds were refused.
	Notes
)

// Scan copies the columns of a row.
type Scan = func(dest ...any) error

// DB is a connection to the database.
type DB interface {
	// Query calls row for each row of the result.
	Query(ctx context.Context, s Statement, row func(Scan) error) error
	// Exec runs the statements in one transaction. It can fail with ErrNoSpace. Their SQL
	// contains no values, so that it can stay prepared.
	Exec(ctx context.Context, statements []Statement, growth Growth) error
	// Capacity returns the size that the disk allows, or math.MaxInt64.
	Capacity(ctx context.Context) (int64, error)
	// Now returns the clock that all writers and readers share.
	Now(ctx context.Context) (time.Time, error)
	// Size returns the bytes that the records take. If they take less than limit, any smaller number will do.
	Size(ctx context.Context, limit int64) (int64, error)
	Close() error
}

// Dialect holds what differs between the databases' SQL.
type Dialect struct {
	// Table returns the name of one of the journal's tables, and Index that of an index.
	Table, Index func(name string) string
	// Bytes is the type of a byte string.
	Bytes string
	// Max and Min are the scalar functions.
	Max, Min string
	// Contains is the format of the condition that its first argument contains the second.
	Contains string
	// UseIndex is the format of a hint to use an index, or empty.
	UseIndex string
	// MySQL selects that database's forms of an upsert, a cast and a partial index.
	MySQL bool
}

// Journal implements history.Journal.
type Journal struct {
	db        DB
	dialect   *Dialect
	names     *strings.Replacer
	upsert    string
	retention Retention

	// Only the recorder's goroutine uses these.
	meta       meta  // as of the last write or pruning
	number     int64 // as of Resume
	unmeasured int64 // bytes written since the size was measured
}

// New returns a journal in a database. Closing the journal closes db.
func New(db DB, dialect *Dialect, retention Retention) *Journal {
	pairs := []string{"{bytes}", dialect.Bytes, "{max}", dialect.Max, "{min}", dialect.Min, "{durable}", dialect.bytesOf(durablePrefix)}
	for _, table := range Tables {
		pairs = append(pairs, "{"+table+"}", dialect.Table(table))
	}
	for _, index := range []string{byTime, byKey, byLoss} {
		pairs = append(pairs, "{"+index+"}", dialect.Index(index))
	}
	j := &Journal{db: db, dialect: dialect, names: strings.NewReplacer(pairs...), retention: retention}
	j.upsert = j.names.Replace(dialect.mergeSQL())
	return j
}

// Close closes the database.
func (j *Journal) Close() error { return j.db.Close() }

// sql fills in the names in braces.
func (j *Journal) sql(text string, args ...any) Statement {
	return Statement{j.names.Replace(text), args}
}

func (j *Journal) queryRow(ctx context.Context, s Statement, dest ...any) error {
	return j.db.Query(ctx, s, func(scan Scan) error { return scan(dest...) })
}

// meta is the single row of the table meta.
type meta struct {
	since           int64 // the records are complete from here on; 0 before the first write
	pruned          int64 // when retention last caught up
	excess          int64 // bytes that retention has yet to delete
	maxAge, maxSize int64 // 0 for the default
	number          int64 // random, to notice a replaced journal
}

// Check fails unless the journal has a known format.
func (j *Journal) Check(ctx context.Context) error {
	var version int64
	if err := j.queryRow(ctx, j.sql("SELECT version FROM {meta}"), &version); err != nil {
		return err
	}
	return checkVersion(version)
}

func checkVersion(version int64) error {
	switch {
	case version > Version:
		return fmt.Errorf("%w: it has version %d, and this version of dlm knows %d: upgrade dlm", history.ErrNewerFormat, version, Version)
	case version < 1:
		return fmt.Errorf("the journal is damaged: its format version is %d", version)
	}
	return nil
}

func (j *Journal) readMeta(ctx context.Context) (m meta, err error) {
	var version int64
	err = j.queryRow(ctx, j.sql("SELECT version, since, pruned, excess, max_age, max_size, number FROM {meta}"),
		&version, &m.since, &m.pruned, &m.excess, &m.maxAge, &m.maxSize, &m.number)
	if err != nil {
		return m, err
	}
	return m, checkVersion(version)
}

// micros returns the stored form of a time, which is 0 for the zero time.
func micros(t time.Time) int64 {
	if t.IsZero() {
		return 0
	}
	return t.UnixMicro()
}

func timeOf(micros int64) time.Time {
	if micros == 0 {
		return time.Time{}
	}
	return time.UnixMicro(micros)
}

func flag(b bool) int64 {
	if b {
		return 1
	}
	return 0
}
