package sqlitelock

import (
	"context"
	"errors"

	"modernc.org/sqlite"

	"github.com/go-dlm/dlm/internal/backend/task"
)

// Clock is a clock that a test controls.
type Clock = clock

// NewClock makes one.
func NewClock(boot string, now func() (int64, error)) Clock { return clock{boot: boot, now: now} }

// SystemClock is the clock of this machine.
var SystemClock = systemClock

// Open is New with a clock.
func Open(path string, opts *Options, clock Clock) (*Backend, error) {
	return open(context.Background(), path, opts, clock)
}

const (
	ApplicationID = applicationID
	SchemaVersion = schemaVersion
	BlockSize     = blockSize
)

// Exec runs a statement on the backend's own connection for writing.
func (b *Backend) Exec(ctx context.Context, query string, args ...any) error {
	_, err := call(ctx, b, b.writer.jobs, func(s *session) (none, error) {
		return none{}, s.run(ctx, func(q *statements) { q.exec(query, args...) })
	})
	return err
}

// Number reads one number on the backend's own connection for writing.
func (b *Backend) Number(ctx context.Context, query string, args ...any) (n int64, err error) {
	return call(ctx, b, b.writer.jobs, func(s *session) (n int64, err error) {
		err = s.conn.QueryRowContext(ctx, query, args...).Scan(&n)
		return n, err
	})
}

// PagesRead returns how many database pages the backend's calls have visited.
func (b *Backend) PagesRead(ctx context.Context) (int, error) {
	count := func(s *session) (pages int, err error) {
		err = s.conn.Raw(func(conn any) error {
			hits, _, err1 := conn.(sqlite.DBStatus).Status(sqlite.DBStatusCacheHit, false)
			misses, _, err2 := conn.(sqlite.DBStatus).Status(sqlite.DBStatusCacheMiss, false)
			pages = hits + misses
			return errors.Join(err1, err2)
		})
		return pages, err
	}
	byWriter, err1 := call(ctx, b, b.writer.jobs, count)
	byReader, err2 := call(ctx, b, b.reader.jobs, count)
	return byWriter + byReader, errors.Join(err1, err2)
}

// Waiting is how many tickets of this process the backend watches for.
func (b *Backend) Waiting() int {
	b.listeners.mu.Lock()
	defer b.listeners.mu.Unlock()
	n := 0
	for _, l := range b.listeners.byManager {
		n += len(l.waiters)
	}
	return n
}

// EarlySession is a connection that was opened before the file had tables.
type EarlySession struct{ s *session }

// OpenEarly opens a file that is empty.
func OpenEarly(path string) (*EarlySession, func() error, error) {
	db, err := openDB(path, readWrite)
	if err != nil {
		return nil, nil, err
	}
	b := &Backend{db: db, tasks: task.NewGroup()}
	s, err := b.connect(context.Background())
	if err != nil {
		return nil, nil, errors.Join(err, b.db.Close())
	}
	return &EarlySession{s}, func() error { return errors.Join(s.close(), b.db.Close()) }, nil
}

// Refresh reads which tables there are.
func (e *EarlySession) Refresh() error { return e.s.run(context.Background(), reloadSchema) }

// Boot reads from a table.
func (e *EarlySession) Boot() (boot string, err error) {
	err = e.s.run(context.Background(), func(q *statements) { q.row("SELECT boot FROM meta", nil, &boot) })
	return boot, err
}

// Busy says whether the file was locked.
var Busy = busy
