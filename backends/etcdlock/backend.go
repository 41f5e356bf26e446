package etcdlock

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/flow"
	"github.com/go-dlm/dlm/internal/backend/batch"
	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/gate"
	"github.com/go-dlm/dlm/internal/backend/sessionpool"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

// Backend keeps locks in an etcd cluster. It is safe for concurrent use.
type Backend struct {
	client *clientv3.Client
	opts   Options
	name   string // random; part of its tickets' names
	tasks  *task.Group

	transport *transport
	leases    stub

	// Releases and the moves of renewals never queue behind acquisitions. A full
	// database also refuses only puts.
	puts, moves, deletes *batch.Sender[txn, result]
	// Acquisitions never queue behind the reads of Inspect.
	polls, inspections *reader
	// These requests cannot be batched.
	multiLocks, leaseQueries gate.Gate
	purges                   *flow.Turns
	permitTries              *flow.Turns
	queueReads               *flow.Turns
	moveRenewals             *flow.Turns // by session
	failover                 *failoverDetector

	version   atomic.Pointer[string] // of the server, once it has been accepted
	pageDepth atomic.Int64           // a hint for scan; results do not depend on it

	mu         sync.Mutex
	sessions   *sessionpool.Pool[leaseState, *entry]
	lostLeases []clientv3.LeaseID // the latest that ended with tickets
	entries    map[entryID]*entry
	slots      map[string]*slots // by lock key
	checked    map[string]int64  // by lock key; see setChecked
	dropping   map[ownedName]int // dropped entries that may still delete a ticket
	purgedAt   int64             // revision of the latest such deletion
	revision   int64             // the highest in any transaction or watch response
	listeners  map[string]*listener
	missed     events.MissedLosses
}

var (
	_ driver.Backend       = (*Backend)(nil)
	_ driver.Notifier      = (*Backend)(nil)
	_ driver.Inspector     = (*Backend)(nil)
	_ driver.Forcer        = (*Backend)(nil)
	_ driver.Checker       = (*Backend)(nil)
	_ driver.MultiAcquirer = (*Backend)(nil)
	_ driver.Detacher      = (*Backend)(nil)
)

const (
	// maxQueueReads limits the concurrent requests that list one lock's queue.
	// Without it, a burst of waiters delays renewals until leases expire.
	maxQueueReads = 16
	// maxMultiLocks limits the concurrent transactions of AcquireAll.
	maxMultiLocks = 16
	// maxPurges limits the concurrent cleanups after requests without a response. They
	// cannot be batched, and are most frequent when the cluster is overloaded.
	maxPurges  = 4
	nameLength = 10
	// maxAttempts limits how often a call starts over after a concurrent change.
	maxAttempts       = 50
	backgroundTimeout = 5 * time.Second
)

// New returns a backend over a client, which the caller must close. It sends no request.
func New(client *clientv3.Client, opts *Options) (*Backend, error) {
	if client == nil || client.ActiveConnection() == nil {
		return nil, pkg.Invalidf("client is nil")
	}
	o, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	return newBackend(client, o), nil
}

func newBackend(client *clientv3.Client, opts Options) *Backend {
	b := &Backend{
		client: client, opts: opts, name: rand.Text()[:nameLength], tasks: task.NewGroup(),
		permitTries: flow.NewTurns(1), queueReads: flow.NewTurns(maxQueueReads), moveRenewals: flow.NewTurns(1),
		purges:  flow.NewTurns(maxPurges),
		entries: make(map[entryID]*entry), slots: make(map[string]*slots), dropping: make(map[ownedName]int),
		checked: make(map[string]int64), listeners: make(map[string]*listener),
	}
	b.transport = newTransport(client, b.tasks, opts.Prefix+sessionSection+"probe")
	b.leases = stub{conn: b.transport}
	b.failover = &failoverDetector{tasks: b.tasks, poll: b.pollTerm}
	b.polls, b.inspections = b.newReader(), b.newReader()
	b.multiLocks.Width, b.leaseQueries.Width = maxMultiLocks, maxLeaseQueries
	b.puts, b.moves, b.deletes = newSender(b.commit), newSender(b.commit), newSender(b.commit)
	b.sessions = b.newSessionPool()
	return b
}

// NewLockManager returns a manager over a client, which the caller must close.
// A nil cfg or nil opts mean the defaults.
func NewLockManager(client *clientv3.Client, cfg *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := New(client, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(b, cfg)
}

// Properties implements [driver.Backend].
func (b *Backend) Properties() driver.Properties {
	return driver.Properties{
		Name:          "etcd",
		Tokens:        driver.TokensStrict,
		TokenOffset:   b.opts.TokenOffset,
		MinTTL:        time.Second,
		FairQueue:     true,
		SharedMode:    true,
		Permits:       true,
		MultiAcquire:  true,
		SessionLeases: true,
		Detach:        true,
	}
}

// ready returns an error if a call cannot start.
func (b *Backend) ready(ctx context.Context) error {
	switch {
	case !b.tasks.Stopped() && b.transport.clientClosed():
		return fmt.Errorf("%w: etcdlock: %w", driver.ErrClosed, errClientClosed)
	case ctx.Err() == nil && b.tasks.Stopped():
		return driver.ErrClosed
	}
	return storeerr.NotApplied(ctx.Err())
}

// errConflict makes [Backend.run] start another attempt.
var errConflict = storeerr.NotApplied(errors.New("etcdlock: too many concurrent changes to the lock"))

// conflictBackoff separates attempts that keep meeting each other.
var conflictBackoff = pace.Backoff{First: 4 * time.Millisecond, Max: 16 * time.Millisecond}

// run carries out a call. It repeats attempt while that returns errConflict.
func (b *Backend) run(ctx context.Context, attempt func() error) error {
	if err := b.ready(ctx); err != nil {
		return b.diagnose(err)
	}
	for n := 1; ; n++ {
		if err := attempt(); !errors.Is(err, errConflict) || n == maxAttempts {
			return b.diagnose(err)
		}
		if n > 5 {
			_ = task.Sleep(ctx, conflictBackoff.Delay(n-5))
		}
	}
}

// Close implements [driver.Backend]. It revokes the leases without locks and lets
// the others expire. The client stays open.
func (b *Backend) Close() error {
	if b.tasks.Stop() {
		b.puts.Close()
		b.moves.Close()
		b.deletes.Close()
		b.polls.Close()
		b.inspections.Close()
		b.polls.Wait()
		b.inspections.Wait()
		b.puts.Wait()
		b.moves.Wait()
		b.deletes.Wait()
		b.tasks.Wait()
		b.sessions.Close()
		b.transport.close()
	}
	return nil
}
