package quorum

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

const (
	// wakeDelay is how long a wake-up waits for a majority. A waiter that voted earlier
	// would be refused by the nodes that the release has not reached.
	wakeDelay = 20 * time.Millisecond
	// lossWindow is the time within which a majority must report a loss.
	lossWindow = time.Second
)

// Listen implements [driver.Notifier].
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	return server.UntilClosed(ctx, b.tasks, func(ctx context.Context) error {
		ctx, fail := context.WithCancelCause(ctx)
		defer fail(nil)
		m := newMerger(b.majority, handle)
		defer m.close()
		// The loss of a majority ends Listen, so the next call may reach nodes that have restarted.
		listenedBefore := b.listened.Swap(true)
		var wg sync.WaitGroup
		for _, n := range b.nodes {
			connected := func(isRetry bool) {
				if isRetry || listenedBefore {
					b.tasks.Go(func() { b.contactAfterSetup(ctx, n) })
				}
			}
			wg.Go(func() { fail(m.subscribe(ctx, n, manager, connected)) })
		}
		wg.Wait()
		return context.Cause(ctx)
	})
}

// contactAfterSetup starts the quarantine of a node that has restarted.
func (b *Backend) contactAfterSetup(ctx context.Context, n *node) {
	ctx, cancel := context.WithTimeout(ctx, setupTimeout)
	defer cancel()
	if b.readyToContact(ctx) == nil {
		_, _ = b.contact(ctx, n.conn) // otherwise the next request starts it
	}
}

// merger combines the nodes' notifications into one stream.
type merger struct {
	majority int
	handle   func(driver.Event)

	mu         sync.Mutex // also serializes handle
	subscribed int
	wasUp      bool
	pending    map[eventID]*reports
}

type eventID struct {
	kind  driver.EventKind
	lease driver.Lease
}

// reports lists the nodes that have sent an event.
type reports struct {
	nodes map[int]bool
	timer *time.Timer
}

func newMerger(majority int, handle func(driver.Event)) *merger {
	return &merger{majority: majority, handle: handle, pending: make(map[eventID]*reports)}
}

// subscribe keeps a subscription to one node until ctx ends or the majority is lost.
func (m *merger) subscribe(ctx context.Context, n *node, manager string, connected func(isRetry bool)) error {
	for failures, isRetry := 0, false; ; failures, isRetry = failures+1, true {
		up := false
		err := n.conn.Listen(ctx, manager, func(event driver.Event) {
			if event.Kind != driver.EventUp {
				m.report(n.index, event)
			} else if !up {
				up, failures = true, 0
				m.nodeUp(isRetry)
				connected(isRetry)
			}
		})
		if up && m.nodeDown() {
			return fmt.Errorf("redislock: node %d: %w", n.index, err)
		}
		if err := task.Sleep(ctx, pace.Retry(failures+1)); err != nil {
			return err
		}
	}
}

// nodeUp sends EventUp for the first majority, and again when events may have been missed.
func (m *merger) nodeUp(isRetry bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.subscribed++; m.subscribed >= m.majority && (isRetry || !m.wasUp) {
		m.wasUp = true
		m.handle(driver.Event{Kind: driver.EventUp})
	}
}

func (m *merger) nodeDown() (majorityLost bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	m.subscribed--
	return m.wasUp && m.subscribed < m.majority
}

// report delivers an event once a majority has sent it.
func (m *merger) report(node int, event driver.Event) {
	m.mu.Lock()
	defer m.mu.Unlock()
	id := eventID{event.Kind, event.Lease}
	r := m.pending[id]
	if r == nil {
		window := lossWindow
		if event.Kind == driver.EventWake {
			window = wakeDelay
		}
		r = &reports{nodes: make(map[int]bool)}
		r.timer = time.AfterFunc(window, func() { m.expire(id, r) })
		m.pending[id] = r
	}
	if r.nodes[node] = true; len(r.nodes) >= m.majority {
		r.timer.Stop()
		delete(m.pending, id)
		m.handle(event)
	}
}

// expire ends the wait for a majority. A wake-up is harmless, so it is delivered anyway.
func (m *merger) expire(id eventID, r *reports) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.pending[id] != r {
		return
	}
	delete(m.pending, id)
	if id.kind == driver.EventWake {
		m.handle(events.Wake(id.lease.Key, id.lease.Owner))
	}
}

func (m *merger) close() {
	m.mu.Lock()
	defer m.mu.Unlock()
	clear(m.pending)
}
