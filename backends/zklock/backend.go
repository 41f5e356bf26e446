package zklock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"sync"
	"sync/atomic"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/flow"
	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/gate"
	"github.com/go-dlm/dlm/internal/backend/probe"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

// Backend stores locks in ZooKeeper. It opens its own sessions and replaces them
// when they expire. It is safe for concurrent use.
type Backend struct {
	servers     []string
	opts        Options
	root        string // includes the chroot
	tasks       *task.Group
	hub         events.Hub
	createTurns *flow.Turns
	gate        gate.Gate
	latency     pace.Estimate
	prober      *probe.Prober
	clock       atomic.Pointer[clockSample]
	// loginRefused is set if the latest response said that authentication is missing or refused.
	loginRefused atomic.Bool

	// mu also guards the sessions with their tickets, queues and watches. It is
	// never held during a request.
	mu        sync.Mutex
	sessions  []*session                 // the first serves calls that have no ticket
	changed   chan struct{}              // closed and replaced when a session connects, fails or ends
	calls     map[ticketID]chan struct{} // calls in progress; each closes its channel
	pauses    pauseDetector
	lastToken int64 // the highest token issued through this backend
}

var (
	_ driver.Backend   = (*Backend)(nil)
	_ driver.Notifier  = (*Backend)(nil)
	_ driver.Inspector = (*Backend)(nil)
	_ driver.Forcer    = (*Backend)(nil)
	_ driver.Checker   = (*Backend)(nil)
)

// New returns a backend for the servers of one ensemble. Each is a host:port, or
// a host for port 2181. It connects in the background, so an unreachable
// ensemble is reported by later calls.
func New(servers []string, opts *Options) (*Backend, error) {
	list, err := checkServers(servers)
	if err != nil {
		return nil, err
	}
	o, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	b := &Backend{
		servers: list, opts: o, root: o.Chroot + o.Root, tasks: task.NewGroup(), gate: gate.Gate{Width: gateWidth}, createTurns: flow.NewTurns(1),
		changed: make(chan struct{}), calls: make(map[ticketID]chan struct{}),
	}
	b.prober = probe.New(b.tasks, func(ctx context.Context) error { return probe.Any(ctx, b.servers, b.probeServer) })
	b.mu.Lock()
	defer b.mu.Unlock()
	if _, err := b.addSession(); err != nil {
		return nil, err
	}
	b.tasks.Go(b.maintain)
	b.tasks.Go(b.sweepLoop)
	return b, nil
}

// NewLockManager returns a manager over a new backend. A nil cfg or nil opts mean
// the defaults.
func NewLockManager(servers []string, cfg *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := New(servers, opts)
	if err != nil {
		return nil, err
	}
	m, err := dlm.NewManager(b, cfg)
	if err != nil {
		return nil, errors.Join(err, b.Close())
	}
	return m, nil
}

// Properties implements [driver.Backend].
func (b *Backend) Properties() driver.Properties {
	return driver.Properties{
		Name:          "zookeeper",
		Tokens:        driver.TokensStrict,
		TokenOffset:   b.opts.TokenOffset,
		FairQueue:     true,
		SharedMode:    true,
		Permits:       true,
		SessionLeases: true,
	}
}

// Close implements [driver.Backend]. It ends the sessions, and with them all grants
// and tickets.
func (b *Backend) Close() error {
	b.mu.Lock()
	b.tasks.Stop()
	b.mu.Unlock()
	b.hub.Close()
	b.tasks.Wait()
	return nil
}

// checkOpen returns the error for a request that must not be sent.
func (b *Backend) checkOpen(ctx context.Context) error {
	if b.tasks.Stopped() {
		return driver.ErrClosed
	}
	return storeerr.NotApplied(ctx.Err())
}

// gateWidth is how many new acquisitions and reads of a key a backend works on at once. A
// session's requests are served in order, so all of them delay its heartbeats.
const gateWidth = 128

// enterGate waits for a place. After success, the caller must leave b.gate.
func (b *Backend) enterGate(ctx context.Context) error {
	if b.gate.Enter(ctx.Done()) {
		return nil
	}
	return storeerr.NotApplied(fmt.Errorf("zklock: %d earlier calls are in progress: %w", gateWidth, b.withOutage(ctx.Err())))
}

// detached waits for f until ctx ends. The client takes no context, so f may
// outlive the call. It must check ctx before it starts further work.
func detached[T any](ctx context.Context, b *Backend, f func() (T, error)) (T, error) {
	var value, zero T
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer pkg.Recover(&err)
		value, err = f()
	}()
	select {
	case <-done:
		if err != nil && b.tasks.Stopped() {
			return value, driver.ErrClosed
		}
		if errors.Is(err, errNoReply) {
			err = b.withRefusal(err)
		}
		return value, err
	case <-ctx.Done():
		return zero, noReply(b.abandoned(ctx))
	case <-b.tasks.Context().Done():
		return zero, driver.ErrClosed
	}
}

// maxPipelined limits the concurrent requests of one pipeline.
const maxPipelined = 64

// pipeline calls f concurrently for 0 to n-1. It stops at the first error.
func pipeline(ctx context.Context, n int, f func(i int) error) error {
	var next atomic.Int64
	errs := make([]error, min(n, maxPipelined))
	var workers sync.WaitGroup
	for w := range errs {
		workers.Go(func() {
			defer next.Store(int64(n))
			defer pkg.Recover(&errs[w])
			for i := int(next.Add(1)); i <= n && errs[w] == nil; i = int(next.Add(1)) {
				if errs[w] = ctx.Err(); errs[w] == nil {
					errs[w] = f(i - 1)
				}
			}
		})
	}
	workers.Wait()
	return cmp.Or(errs...)
}

// runAll sends background requests. One failure does not hold up the others.
func runAll(ctx context.Context, requests []func() error) {
	_ = pipeline(ctx, len(requests), func(i int) error {
		_ = requests[i]()
		return nil
	})
}
