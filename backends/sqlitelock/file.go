package sqlitelock

import (
	"context"
	"errors"
	"fmt"
	"os"

	sqlite3 "modernc.org/sqlite/lib"

	"github.com/go-dlm/dlm/internal/sqlitefile"
)

// prepare checks or creates the file, and returns its absolute path.
func prepare(wanted string, opts *Options) (string, os.FileInfo, error) {
	var group string
	if opts != nil {
		group = opts.Group
	}
	path, file, err := sqlitefile.Prepare(wanted, group)
	if _, ok := errors.AsType[*sqlitefile.RemoteError](err); ok {
		return "", nil, fmt.Errorf("%w: sqlitelock: %w: leases are timed by the clock of one machine", errors.ErrUnsupported, err)
	}
	if err != nil {
		return "", nil, unusable("%w", sqlitefile.ExplainFull(wanted, err))
	}
	return path, file, probe(path, file)
}

// probe refuses a file of another program without writing to it, as merely
// opening a database may do, and without the locks that this would take. A file
// that changes meanwhile may look damaged this way, so that is found out later.
func probe(path string, file os.FileInfo) error {
	if file.Size() == 0 {
		return nil
	}
	// With a journal beside it, the file may have to be recovered first.
	if _, err := os.Lstat(path + "-journal"); err == nil {
		return nil
	}
	db, err := openDB(path, "mode=ro&immutable=1")
	if err != nil {
		return err
	}
	defer db.Close()
	s, err := newSession(db)
	if err != nil {
		return unusable("cannot open %s: %w", path, err)
	}
	err = s.run(context.Background(), func(q *statements) {
		q.begin("BEGIN")
		identify(q, path)
	})
	if code(err) == sqlite3.SQLITE_NOTADB {
		err = unusable("%s is not a database: %w", path, err)
	} else if code(err) != 0 {
		err = nil
	}
	return errors.Join(err, s.close())
}
