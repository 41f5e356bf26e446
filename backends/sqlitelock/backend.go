package sqlitelock

import (
	"cmp"
	"context"
	"database/sql"
	"errors"
	"fmt"
	"os"
	"sync"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// openTimeout is how long New waits for a file that others keep locked.
const openTimeout = 10 * time.Second

// Backend keeps locks in a file. It is safe for concurrent use.
type Backend struct {
	path   string
	file   os.FileInfo // of the file that was opened
	window time.Duration
	offset int64 // Options.TokenOffset
	clock  clock
	db     *sql.DB

	// Separate workers keep a long List from delaying writes and hand-overs.
	writer, reader, poller *worker
	tasks                  *task.Group
	close                  func() error

	lockedOut atomic.Int32 // calls that wait for another connection
	listeners listeners
}

var _ interface {
	driver.Backend
	driver.Notifier
	driver.Inspector
	driver.Forcer
	driver.Downgrader
	driver.MultiAcquirer
	driver.Resizer
} = (*Backend)(nil)

// New opens the file, and creates it and its directories if they are missing.
// The error matches [driver.ErrInvalid] if the file cannot be used or belongs to
// another program or a later version, and [errors.ErrUnsupported] if the system
// or the file system is not supported.
func New(path string, opts *Options) (*Backend, error) {
	return newContext(context.Background(), path, opts)
}

// newContext is New with a context for the wait for a locked file.
func newContext(ctx context.Context, path string, opts *Options) (*Backend, error) {
	clock, err := systemClock()
	if err != nil {
		return nil, fmt.Errorf("sqlitelock: %w", err)
	}
	return open(ctx, path, opts, clock)
}

// NewLockManager returns a manager over a file, which it opens as [New] does.
// Closing the manager closes the file. A nil cfg or nil opts mean the defaults.
func NewLockManager(path string, cfg *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := New(path, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(b, cfg)
}

func open(ctx context.Context, path string, opts *Options, clock clock) (*Backend, error) {
	opts = cmp.Or(opts, &Options{})
	window, err := lockrules.LivenessWindow(opts.LivenessWindow, minLivenessWindow)
	if err != nil {
		return nil, err
	}
	path, file, err := prepare(path, opts)
	if err != nil {
		return nil, err
	}
	db, err := openDB(path, readWrite)
	if err != nil {
		return nil, err
	}
	b := &Backend{path: path, file: file, window: window, offset: opts.TokenOffset, clock: clock, db: db, tasks: task.NewGroup()}
	b.writer, b.reader, b.poller = b.startWorker(), b.startWorker(), b.startWorker()
	b.close = sync.OnceValue(b.shutDown)
	if err := b.initialize(ctx); err != nil {
		return nil, errors.Join(err, b.Close())
	}
	return b, nil
}

func (b *Backend) initialize(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, openTimeout)
	defer cancel()
	_, err := call(ctx, b, b.writer.jobs, func(s *session) (none, error) { return none{}, b.setup(ctx, s) })
	if err == nil {
		// An empty transaction checks the counter and the identity of the file.
		_, err = read(ctx, b, func(*tx) none { return none{} })
	}
	if permanent(err) && !errors.Is(err, driver.ErrInvalid) {
		return unusable("cannot use %s: %w", b.path, err)
	}
	return err
}

// Properties implements [driver.Backend].
func (b *Backend) Properties() driver.Properties {
	return lockrules.Properties("sqlite", b.window, b.offset)
}

// Close implements [driver.Backend]. It ends the Listen calls and waits for
// running transactions.
func (b *Backend) Close() error { return b.close() }

func (b *Backend) shutDown() error {
	b.tasks.Stop()
	b.tasks.Wait()
	return errors.Join(b.writer.disconnect(), b.reader.disconnect(), b.poller.disconnect(), b.db.Close())
}

func (b *Backend) closed() <-chan struct{} { return b.tasks.Context().Done() }
