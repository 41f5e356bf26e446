package sqlitejournal

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"path/filepath"

	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/history/internal/sqljournal"
	"github.com/go-dlm/dlm/internal/sqlitefile"
)

const (
	// By default, a tenth of the disk is left to others, within these bounds.
	leastFree, mostFree = 16 << 20, 512 << 20
	// maxLog is the size of the write-ahead log at which writing stops. Only a reader that
	// never finishes lets it grow that far.
	maxLog = 64 << 20
)

// A commit is not synced, so a power failure can lose the last records but not damage the file.
const writerParams = "mode=rw&_txlock=immediate&_pragma=synchronous(NORMAL)&_pragma=journal_size_limit(8388608)"

func (c *config) openWriter(ctx context.Context) (history.Journal, error) {
	path, file, err := sqlitefile.Prepare(c.path, c.group)
	if err != nil {
		return nil, err
	}
	d, err := openDatabase(path, writerParams)
	if err != nil {
		return nil, err
	}
	d.beforeWrite = func(ctx context.Context) error {
		if now, err := os.Stat(path); err != nil || !os.SameFile(file, now) {
			return errors.New("the file was removed or replaced")
		}
		return errors.Join(c.checkSpace(path), d.checkLog(ctx, path))
	}
	j := sqljournal.New(d, dialect, c.retention)
	if err := d.setUp(ctx, j); err != nil {
		return nil, errors.Join(err, d.Close())
	}
	return j, nil
}

// setUp creates the tables if the file is new. It changes no file that it does not know.
func (d *database) setUp(ctx context.Context, j *sqljournal.Journal) error {
	if err := d.check(ctx, j); !errors.Is(err, history.ErrNoJournal) {
		return err
	}
	if err := d.beforeWrite(ctx); err != nil {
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
		return execAll(tx, append(j.Schema(), sqljournal.Statement{SQL: fmt.Sprintf("PRAGMA application_id = %d", applicationID)}))
	})
	if err != nil {
		return err
	}
	return j.Check(ctx)
}

// checkSpace keeps the journal from filling a disk that locks may need.
func (c *config) checkSpace(path string) error {
	free, total, err := diskSpace(filepath.Dir(path))
	if err != nil || total == 0 { // some file systems report no size
		return err
	}
	least := c.minFree
	if least == 0 {
		least = min(max(total/10, leastFree), mostFree)
	}
	if free < least {
		return fmt.Errorf("the disk is almost full: %d MB are free, and the journal leaves %d MB (parameter min_free)", free>>20, least>>20)
	}
	return nil
}

func (d *database) checkLog(ctx context.Context, path string) error {
	if log, err := os.Stat(path + "-wal"); err != nil || log.Size() < maxLog {
		return nil
	}
	var busy, frames, moved int64
	if err := d.db.QueryRowContext(ctx, "PRAGMA wal_checkpoint(TRUNCATE)").Scan(&busy, &frames, &moved); err != nil || busy == 0 {
		return err
	}
	return errors.New("the write-ahead log is full, because another process keeps a transaction open")
}
