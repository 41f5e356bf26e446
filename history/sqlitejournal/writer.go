package sqlitejournal

import (
	"context"
	"database/sql"
	"errors"
	"fmt"

	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/history/internal/sqljournal"
	"github.com/go-dlm/dlm/internal/sqlitefile"
)

// A commit is not synced, so a power failure can lose the last records but not damage the file.
const writerParams = "mode=rw&_txlock=immediate&_pragma=synchronous(NORMAL)&_pragma=journal_size_limit(8388608)"

func (c *config) openWriter(ctx context.Context) (history.Journal, error) {
	path, file, err := sqlitefile.Prepare(c.path, c.group)
	if err != nil {
		return nil, sqlitefile.ExplainFull(c.path, err)
	}
	d, err := openDatabase(path, writerParams)
	if err != nil {
		return nil, err
	}
	d.path, d.file, d.minFree = path, file, c.minFree
	j := sqljournal.New(d, dialect, c.retention)
	if err := d.setUp(ctx, j); err != nil {
		return nil, errors.Join(sqlitefile.ExplainFull(path, err), d.Close())
	}
	return j, nil
}

// setUp creates the tables if the file is new. It changes no file that it does not know.
func (d *database) setUp(ctx context.Context, j *sqljournal.Journal) error {
	if err := d.check(ctx, j); !errors.Is(err, history.ErrNoJournal) {
		return err
	}
	if err := d.checkWrite(ctx, sqljournal.Adds); err != nil {
		return err
	}
	var mode string
	if err := whileBusy(ctx, func() error { return d.db.QueryRowContext(ctx, "PRAGMA journal_mode = WAL").Scan(&mode) }); err != nil {
		return err
	}
	if mode != "wal" {
		return errors.New("the file system does not support SQLite's write-ahead log")
	}
	err := d.transact(ctx, func(tx *sql.Tx) error {
		if err := identify(tx.QueryRowContext(ctx, identifySQL)); !errors.Is(err, history.ErrNoJournal) {
			return err // nil if another process was faster
		}
		for _, s := range j.Schema() {
			if _, err := tx.ExecContext(ctx, s.SQL, s.Args...); err != nil {
				return err
			}
		}
		_, err := tx.ExecContext(ctx, fmt.Sprintf("PRAGMA application_id = %d", applicationID))
		return err
	})
	if err != nil {
		return err
	}
	return j.Check(ctx)
}
