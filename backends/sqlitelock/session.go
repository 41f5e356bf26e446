package sqlitelock

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"os"
	"path/filepath"
	"slices"

	"modernc.org/sqlite"

	"github.com/go-dlm/dlm/internal/sqlitefile"
)

const (
	// A statement on a busy file fails at once; Backend.run does the waiting.
	readWrite = "mode=rw&_busy_timeout=0"

	// Such transactions survive the death of a process, but not a power failure.
	syncNormal = "PRAGMA synchronous = NORMAL"
)

var sessionPragmas = []string{
	syncNormal,
	"PRAGMA fullfsync = 1",
	"PRAGMA temp_store = MEMORY",
	// The file may be damaged or hostile.
	"PRAGMA cell_size_check = 1",
	"PRAGMA trusted_schema = 0",
}

// logPragmas limit the write-ahead log to 4 MB, or on a small file system such as /run/lock
// to an eighth of the free space. At that size it is checkpointed, and begins again.
func logPragmas(path string) []string {
	const pageSize, minPages, maxPages = 4096, 16, 1000
	pages := int64(maxPages)
	if free, total, err := sqlitefile.DiskSpace(filepath.Dir(path)); err == nil && total > 0 {
		pages = min(max(free/8/pageSize, minPages), maxPages)
	}
	return []string{
		fmt.Sprint("PRAGMA wal_autocheckpoint = ", pages),
		// A log that has grown further, beside a long read, is truncated. Each page has a header.
		fmt.Sprint("PRAGMA journal_size_limit = ", pages*(pageSize+pageSize/20)),
	}
}

// openDB returns a source of connections to a file. It keeps no idle ones.
func openDB(path, params string) (*sql.DB, error) {
	uri := url.URL{Scheme: "file", Path: path, RawQuery: "_dqs=0&_defensive=1&_error_rc=1&" + params}
	connector, err := sqlite.NewConnector(uri.String())
	if err != nil {
		return nil, fmt.Errorf("sqlitelock: %w", err)
	}
	db := sql.OpenDB(connector)
	db.SetMaxIdleConns(-1)
	return db, nil
}

// session is one connection and its prepared statements. It is not safe for concurrent use.
type session struct {
	conn     *sql.Conn
	prepared map[string]*sql.Stmt
	logFiles []os.FileInfo // the -wal and -shm files that the connection opened
	broken   bool          // its state is unknown, so it must be replaced
}

func newSession(db *sql.DB) (*session, error) {
	conn, err := db.Conn(context.Background())
	if err != nil {
		return nil, err
	}
	return &session{conn: conn, prepared: make(map[string]*sql.Stmt)}, nil
}

// connect opens and configures a session.
func (b *Backend) connect(ctx context.Context) (*session, error) {
	s, err := newSession(b.db)
	if err != nil {
		return nil, err
	}
	err = b.run(ctx, s, func(q *statements) {
		for _, pragma := range slices.Concat(sessionPragmas, logPragmas(b.path)) {
			q.exec(pragma)
		}
	})
	if err != nil {
		return nil, errors.Join(err, s.close())
	}
	return s, nil
}

func (s *session) prepare(query string) (*sql.Stmt, error) {
	if stmt := s.prepared[query]; stmt != nil {
		return stmt, nil
	}
	stmt, err := s.conn.PrepareContext(context.Background(), query)
	if err == nil {
		s.prepared[query] = stmt
	}
	return stmt, err
}

// restore runs a statement that returns the connection to its usual state.
func (s *session) restore(statement string) {
	if _, err := s.conn.ExecContext(context.Background(), statement); err != nil {
		s.broken = true
	}
}

func (s *session) close() error {
	var errs []error
	for _, stmt := range s.prepared {
		errs = append(errs, stmt.Close())
	}
	return errors.Join(append(errs, s.conn.Close())...)
}
