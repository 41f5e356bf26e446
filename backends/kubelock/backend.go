package kubelock

import (
	"net/http"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
)

const (
	// maxRecordSize leaves room for other annotations within their limit of 256 KiB.
	maxRecordSize = 240 << 10
	// pollInterval applies to waiters that have no watch.
	pollInterval = 250 * time.Millisecond
)

type engine = cas.Backend

// Backend stores locks in Leases. It is safe for concurrent use.
type Backend struct {
	*engine
	store  *store
	closed atomic.Bool
}

var (
	_ driver.Backend    = (*Backend)(nil)
	_ driver.Notifier   = (*Backend)(nil)
	_ driver.Inspector  = (*Backend)(nil)
	_ driver.Forcer     = (*Backend)(nil)
	_ driver.Downgrader = (*Backend)(nil)
	_ driver.Resizer    = (*Backend)(nil)
	_ driver.Checker    = (*Backend)(nil)
)

// New returns a backend for the API server at the URL server. The client must add the
// credentials, and must not repeat requests. New sends no request.
func New(client *http.Client, server string, opts *Options) (*Backend, error) {
	s, err := newStore(client, server, opts)
	if err != nil {
		return nil, err
	}
	e, err := cas.New(s, cas.Options{
		Name: "kubernetes", LivenessWindow: s.opts.LivenessWindow, PollInterval: pollInterval, MaxRecordSize: maxRecordSize,
		ClockResolution: time.Second, ClockSkew: s.opts.ClockSkew, IgnoreStoreClock: s.opts.IgnoreServerClock,
		TokenOffset: s.opts.TokenOffset,
	})
	if err != nil {
		return nil, err
	}
	return &Backend{engine: e, store: s}, nil
}

// NewLockManager returns a manager over [New]. A nil cfg selects the defaults.
func NewLockManager(client *http.Client, server string, cfg *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := New(client, server, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(b, cfg)
}

// Close implements [driver.Backend]. It deletes the Leases of the keys that this backend
// has released, and leaves the HTTP client open.
func (b *Backend) Close() error {
	b.closed.Store(true)
	err := b.engine.Close()
	b.store.tasks.Stop()
	b.store.tasks.Wait()
	return err
}
