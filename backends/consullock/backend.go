package consullock

import (
	"context"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/batch"
	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/httpstall"
	"github.com/go-dlm/dlm/internal/backend/listing"
	"github.com/go-dlm/dlm/internal/backend/sessionpool"
	"github.com/go-dlm/dlm/internal/backend/sharedread"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	// backgroundTimeout bounds requests that have no caller's context.
	backgroundTimeout = 10 * time.Second
	// closeTimeout is how long Close waits for the cleanup of idle locks.
	closeTimeout = time.Second
)

// Backend stores locks in Consul. It is safe for concurrent use.
type Backend struct {
	client      *api.Client
	opts        Options
	closeClient func()
	reserve     *reserve  // nil if the client is the application's
	agents      *failover // likewise

	identified    atomic.Bool // the agent is known to be a supported Consul
	usedAgentNode atomic.Bool // a session was created on the agent's node
	warned        atomic.Bool // about such a session

	tasks                *task.Group
	cleanup              context.Context // outlasts tasks by closeTimeout
	stopCleanup          context.CancelFunc
	events               events.Hub
	reads                *sharedread.Group[snapshot]
	writes, urgentWrites *batch.Sender[write, outcome]
	lister               *listing.Lister

	slots, urgentSlots, renewalSlots chan struct{} // one element for each request in flight
	stalls                           httpstall.Detector

	mu       sync.Mutex
	sessions *sessionpool.Pool[sessionData, *entry]
	locks    map[string]*lock
	watches  int // blocking queries on locks
}

var (
	_ driver.Backend   = (*Backend)(nil)
	_ driver.Notifier  = (*Backend)(nil)
	_ driver.Inspector = (*Backend)(nil)
	_ driver.Forcer    = (*Backend)(nil)
	_ driver.Checker   = (*Backend)(nil)
)

// New returns a backend that uses the caller's client. It sends no request.
func New(client *api.Client, opts *Options) (*Backend, error) {
	if client == nil {
		return nil, pkg.Invalidf("client is nil")
	}
	o, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	b := &Backend{
		client: client, opts: o, closeClient: func() {}, tasks: task.NewGroup(), locks: make(map[string]*lock),
		slots: make(chan struct{}, maxCalls), urgentSlots: make(chan struct{}, maxUrgent), renewalSlots: make(chan struct{}, maxRenewals),
	}
	b.cleanup, b.stopCleanup = context.WithCancel(context.Background())
	b.reads = sharedread.New(b.tasks, b.refreshLock)
	b.lister = &listing.Lister{Scan: b.listKeys, Describe: b.describeAll, MaxKeys: maxTxnOps}
	b.writes, b.urgentWrites = b.newSender(), b.newSender()
	b.sessions = b.newPool()
	return b, nil
}

// NewLockManager returns a manager that uses the caller's client. A nil cfg or
// opts selects the defaults.
func NewLockManager(client *api.Client, cfg *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := New(client, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(b, cfg)
}

// Properties implements [driver.Backend].
func (b *Backend) Properties() driver.Properties {
	return driver.Properties{
		Name:          "consul",
		Tokens:        driver.TokensStrict,
		TokenOffset:   b.opts.TokenOffset,
		FairQueue:     true,
		SharedMode:    true,
		Permits:       true,
		SessionLeases: true,
	}
}

// ready returns the reason why a call cannot start, or nil.
func (b *Backend) ready(ctx context.Context) error {
	if ctx.Err() == nil && b.tasks.Stopped() {
		return driver.ErrClosed
	}
	return storeerr.NotApplied(ctx.Err())
}

// Close implements [driver.Backend]. It destroys the sessions without tickets and
// lets the others expire. It does not close a client that was passed in.
func (b *Backend) Close() error {
	if !b.tasks.Stop() {
		return nil
	}
	defer time.AfterFunc(closeTimeout, b.stopCleanup).Stop()
	b.events.Close()
	b.writes.Close()
	b.urgentWrites.Close()
	b.writes.Wait()
	b.urgentWrites.Wait()
	b.tasks.Wait()
	b.sessions.Close()
	b.closeClient()
	return nil
}
