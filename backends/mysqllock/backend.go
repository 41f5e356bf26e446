package mysqllock

import (
	"database/sql"
	"sync/atomic"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
)

type engine = cas.Backend

// Backend keeps locks in a table. It has the methods of [cas.Backend], and is safe for
// concurrent use.
type Backend struct {
	*engine
	store  *store
	closed atomic.Bool
}

var _ interface {
	driver.Backend
	driver.Notifier
	driver.Inspector
	driver.Forcer
	driver.Downgrader
	driver.Resizer
	driver.Checker
} = (*Backend)(nil)

// New returns a backend over db, which the caller closes after the backend. It does not
// contact the server: the first call reports any problem with the setup.
//
// While it holds a lock, the backend keeps one of db's connections for renewals, unless db
// is limited to one. It raises db's limit by one meanwhile, so the application loses none.
// All backends over the same db share that connection.
func New(db *sql.DB, opts *Options) (*Backend, error) {
	s, err := newStore(db, opts)
	if err != nil {
		return nil, err
	}
	e, err := cas.New(s, cas.Options{
		Name:             "mysql",
		LivenessWindow:   s.opts.LivenessWindow,
		PollInterval:     s.opts.PollInterval,
		Concurrency:      maxBatch,
		ClockSkew:        s.opts.ClockSkew,
		IgnoreStoreClock: s.opts.IgnoreServerClock,
		TokenOffset:      s.opts.TokenOffset,
	})
	if err != nil {
		return nil, err
	}
	s.joinReserve()
	return &Backend{engine: e, store: s}, nil
}

// NewLockManager returns a manager over db, which the caller closes after the manager. A
// nil cfg or nil opts mean the defaults.
func NewLockManager(db *sql.DB, cfg *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := New(db, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(b, cfg)
}

// Close implements [driver.Backend]. It deletes the rows of released keys, and leaves the
// [sql.DB] open.
func (b *Backend) Close() error {
	if b.closed.Swap(true) {
		return nil
	}
	err := b.engine.Close()
	b.store.batches.Stop()
	b.store.batches.Wait()
	b.store.leaveReserve()
	return err
}
