package sqlitelock

import (
	"context"
	"database/sql"
	"errors"
	"fmt"
	"net/url"
	"os"

	"modernc.org/sqlite"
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
	// Checkpoint the log at 4 MB, and truncate it to that size.
	"PRAGMA wal_autocheckpoint = 1000",
	"PRAGMA journal_size_limit = 4194304",
	"PRAGMA temp_store = MEMORY",
	// The file may be damaged or hostile.
	"PRAGMA cell_size_check = 1",
	"PRAGMA trusted_schema = 0",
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
		for _, pragma := range sessionPragmas {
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
