package cas

import (
	"fmt"
	"math"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/gate"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
	"github.com/go-dlm/dlm/internal/backend/serverclock"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
	"github.com/go-dlm/dlm/internal/suspend"
)

const (
	// closeTimeout bounds the cleanup in Close.
	closeTimeout = time.Second
	// gateWidth is how many new acquisitions and reads a backend works on at once.
	gateWidth = 32
	// longAgo precedes every time on the backend's clock.
	longAgo = time.Duration(math.MinInt64)
)

// Backend is a [driver.Backend] on a [Store]. It is safe for concurrent use. Concurrent
// calls for one key share a write.
type Backend struct {
	store Store
	opts  Options
	name  storeerr.Package
	id    string        // names this client in its entries
	life  time.Duration // of a ticket
	// now reads the backend's monotonic clock. It counts suspends, during which leases run on.
	now func() time.Duration
	// exactTickets is set by tests that check when a ticket lapses.
	exactTickets bool

	tasks     *task.Group
	sweeps    *task.Group // unlike tasks, these get closeTimeout to finish in Close
	hub       events.Hub
	tokens    tokenSource
	gate      gate.Gate
	reclaimer reclaimer
	clock     serverclock.Clock
	storeTime storeTime
	responses pace.Estimate

	mu   sync.Mutex
	keys map[string]*key
	// obsolete has the renewal records of ended grants, until the cleanup deletes them.
	obsolete []Record
	cleaning bool // the goroutine that removes idle keys runs
}

var _ interface {
	driver.Backend
	driver.Notifier
	driver.Inspector
	driver.Forcer
	driver.Downgrader
	driver.Resizer
} = (*Backend)(nil)

// New returns a backend on the store. It sends no request.
func New(store Store, opts Options) (*Backend, error) {
	if store == nil {
		return nil, fmt.Errorf("%w: store is nil", driver.ErrInvalid)
	}
	opts, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	return &Backend{
		store: store, opts: opts, name: storeerr.Package(opts.Name), id: newID() + renewsApart, now: suspend.NewClock().Now,
		life: lockrules.TicketLife(opts.LivenessWindow), tasks: task.NewGroup(), sweeps: task.NewGroup(),
		clock:     serverclock.Clock{Backend: opts.Name, Slack: opts.ClockResolution + opts.ClockSkew},
		reclaimer: reclaimer{turn: make(chan struct{}, 1)},
		tokens:    tokenSource{turn: make(chan struct{}, 1), overdue: make(chan struct{}, 1)},
		gate:      gate.Gate{Width: gateWidth}, keys: make(map[string]*key),
	}, nil
}

// Properties implements [driver.Backend].
func (b *Backend) Properties() driver.Properties {
	p := lockrules.Properties(b.opts.Name, b.opts.LivenessWindow, b.opts.TokenOffset)
	p.Deadlocks, p.MultiAcquire = false, false
	return p
}

// Close implements [driver.Backend]. It spends up to a second on deleting the records of
// the free keys that it has used, so the store must still be open.
func (b *Backend) Close() error {
	if !b.tasks.Stop() {
		return nil
	}
	b.hub.Close()
	b.tasks.Wait()
	timeout := time.AfterFunc(closeTimeout, func() { b.sweeps.Stop() })
	defer timeout.Stop()
	defer b.sweeps.Stop()
	b.deleteRecords(b.sweeps.Context(), b.forgetIdleKeys(0))
	b.sweeps.Wait()
	return nil
}
