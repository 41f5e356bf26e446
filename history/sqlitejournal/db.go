package sqlitejournal

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"os"
	"time"

	"modernc.org/sqlite"
	sqlite3 "modernc.org/sqlite/lib"

	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/history/internal/sqljournal"
	"github.com/go-dlm/dlm/internal/sqlitefile"
)

// applicationID marks a journal: "dlmh".
const applicationID = 0x646c6d68

const busyPause = 5 * time.Millisecond

var dialect = &sqljournal.Dialect{
	Table: func(name string) string { return name }, Index: func(name string) string { return name },
	Bytes: "blob", Max: "max", Min: "min", Contains: "instr(%s, %s) > 0", UseIndex: " INDEXED BY %s",
}

// database is one connection. It implements sqljournal.DB.
type database struct {
	db *sql.DB

	// Only a writer has these.
	path    string
	file    os.FileInfo
	minFree int64 // 0 for the default
	// prepared has the statements of Exec by their text, of which there are few. Parsing the
	// one that merges a hold costs as much as running it 25 times.
	prepared map[string]*sql.Stmt
}

func openDatabase(path, params string) (*database, error) {
	uri := url.URL{Scheme: "file", Path: path, RawQuery: "_dqs=0&_defensive=1&_error_rc=1&" + params}
	connector, err := sqlite.NewConnector(uri.String())
	if err != nil {
		return nil, err
	}
	db := sql.OpenDB(connector)
	db.SetMaxOpenConns(1)
	return &database{db: db, prepared: make(map[string]*sql.Stmt)}, nil
}

// whileBusy repeats f while another process is in the way. Unlike SQLite's own busy handler,
// it ends with ctx.
func whileBusy(ctx context.Context, f func() error) error {
	for {
		err := f()
		if e, ok := errors.AsType[*sqlite.Error](err); !ok || e.Code()&0xff != sqlite3.SQLITE_BUSY && e.Code() != sqlite3.SQLITE_PROTOCOL {
			return err
		}
		select {
		case <-time.After(busyPause):
		case <-ctx.Done():
			return fmt.Errorf("%w: %w", ctx.Err(), err)
		}
	}
}

func (d *database) Query(ctx context.Context, s sqljournal.Statement, row func(sqljournal.Scan) error) error {
	// A busy database fails a query before its first row.
	return whileBusy(ctx, func() error {
		rows, err := d.db.QueryContext(ctx, s.SQL, s.Args...)
		if err != nil {
			return err
		}
		defer rows.Close()
		for rows.Next() {
			if err := row(rows.Scan); err != nil {
				return err
			}
		}
		return rows.Err()
	})
}

func (d *database) Exec(ctx context.Context, statements []sqljournal.Statement, growth sqljournal.Growth) error {
	if err := d.checkWrite(ctx, growth); err != nil {
		return err
	}
	// The transaction will occupy the only connection.
	if err := whileBusy(ctx, func() error { return d.prepare(ctx, statements) }); err != nil {
		return err
	}
	err := d.transact(ctx, func(tx *sql.Tx) error { return d.execAll(tx, statements) })
	return sqlitefile.ExplainFull(d.path, err)
}

// prepare adds the statements to d.prepared. Closing the database closes them.
func (d *database) prepare(ctx context.Context, statements []sqljournal.Statement) error {
	for _, s := range statements {
		if d.prepared[s.SQL] != nil {
			continue
		}
		stmt, err := d.db.PrepareContext(ctx, s.SQL)
		if err != nil {
			return err
		}
		d.prepared[s.SQL] = stmt
	}
	return nil
}

func (d *database) transact(ctx context.Context, f func(*sql.Tx) error) error {
	return whileBusy(ctx, func() error {
		tx, err := d.db.BeginTx(ctx, nil)
		if err != nil {
			return err
		}
		if err := f(tx); err != nil {
			_ = tx.Rollback() // err says more
			return err
		}
		return tx.Commit()
	})
}

// execAll runs prepared statements. It ends with the transaction's context, because one for
// each statement would cost a goroutine.
func (d *database) execAll(tx *sql.Tx, statements []sqljournal.Statement) error {
	ctx := context.Background()
	var stmt *sql.Stmt // the transaction closes it
	for i, s := range statements {
		if i == 0 || s.SQL != statements[i-1].SQL {
			stmt = tx.StmtContext(ctx, d.prepared[s.SQL])
		}
		if _, err := stmt.ExecContext(ctx, s.Args...); err != nil {
			return err
		}
	}
	return nil
}

func (*database) Now(context.Context) (time.Time, error) { return time.Now(), nil }

func (d *database) Close() error { return d.db.Close() }

const identifySQL = "SELECT application_id, (SELECT count(*) FROM sqlite_schema) FROM pragma_application_id"

// identify fails unless the result of identifySQL is that of a journal.
func identify(row *sql.Row) error {
	var app, objects int64
	switch err := row.Scan(&app, &objects); {
	case err != nil || app == applicationID:
		return err
	case app == 0 && objects == 0:
		return history.ErrNoJournal
	}
	return errors.New("the file is a database, but not a journal; the journal needs a file of its own")
}

// check fails unless the file is a journal in a known format.
func (d *database) check(ctx context.Context, j *sqljournal.Journal) error {
	if err := whileBusy(ctx, func() error { return identify(d.db.QueryRowContext(ctx, identifySQL)) }); err != nil {
		return err
	}
	return j.Check(ctx)
}
