package sqlitejournal

import (
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"

	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/history/internal/sqljournal"
	"github.com/go-dlm/dlm/internal/sqlitefile"
)

var errReadOnly = errors.New("the journal was opened for reading")

// reader opens the file for each query, so that it never keeps the write-ahead log from
// being reset, and follows a file that is replaced.
type reader struct{ path string }

func (r *reader) History(ctx context.Context, q history.Query) (page history.Page, err error) {
	err = r.read(ctx, func(j *sqljournal.Journal) (err error) {
		page, err = j.History(ctx, q)
		return err
	})
	return page, err
}

// read calls f with the journal. If no writer has the file open, SQLite would create its -wal
// and -shm files even to read, and fail in a read-only directory. The file is then read
// without locks, and again if it has changed meanwhile.
func (r *reader) read(ctx context.Context, f func(*sqljournal.Journal) error) error {
	path, err := filepath.EvalSymlinks(r.path)
	if errors.Is(err, fs.ErrNotExist) {
		return fmt.Errorf("%w: %s does not exist", history.ErrNoJournal, r.path)
	}
	if err != nil {
		return err
	}
	for ctx.Err() == nil {
		before, err := os.Stat(path)
		if err != nil {
			return err
		}
		if !before.Mode().IsRegular() {
			return fmt.Errorf("%s is not a plain file", r.path)
		}
		if inUse(path) {
			if err := readFile(ctx, path, "mode=ro", f); err == nil || inUse(path) {
				return err
			}
			continue
		}
		err = readFile(ctx, path, "mode=ro&immutable=1", f)
		after, statErr := os.Stat(path)
		if statErr == nil && !inUse(path) && after.ModTime().Equal(before.ModTime()) && after.Size() == before.Size() {
			return err
		}
	}
	return ctx.Err()
}

func inUse(path string) bool {
	_, err := os.Lstat(path + "-wal")
	return err == nil
}

func readFile(ctx context.Context, path, params string, f func(*sqljournal.Journal) error) error {
	d, err := openDatabase(path, params)
	if err != nil {
		return err
	}
	defer d.Close()
	j := sqljournal.New(d, dialect, sqljournal.Retention{})
	if err := d.check(ctx, j); err != nil {
		return fmt.Errorf("%s: %w", path, sqlitefile.ExplainFull(path, err))
	}
	return f(j)
}

func (*reader) Resume(context.Context, string) (history.Progress, error) {
	return history.Progress{}, errReadOnly
}

func (*reader) Write(context.Context, *history.Batch) error { return errReadOnly }

func (*reader) Abandon(context.Context, history.Writer, *history.Abandonment) error {
	return errReadOnly
}

func (*reader) Prune(context.Context) (bool, error) { return false, errReadOnly }

func (*reader) Close() error { return nil }
