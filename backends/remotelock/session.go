package remotelock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"syscall"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

// selectionGrace is how long other nodes may take once one has responded.
const selectionGrace = 200 * time.Millisecond

const redialPause = 100 * time.Millisecond

// busyClient is the number of requests after which a client of a follower looks for the
// leader. Saving a hop is then worth the handshakes.
const busyClient = 1000

// selector keeps a connection to the best node, and owns the backend's goroutines.
type selector struct {
	endpoints []string
	opts      settings
	tasks     *task.Group
	latency   pace.Estimate

	mu        sync.Mutex
	node      *node
	selecting *selection
	clusterID string // of the first node that was available or served a request; it never changes
}

// selection is a search for a node, shared by all calls that need one.
type selection struct {
	done   chan struct{}
	cancel context.CancelFunc
	node   *node
	err    error // nil without a node if the search was canceled
}

// finder returns a new connection to use in place of the previous node, which may be nil.
// It returns neither a node nor an error to keep that one.
type finder func(ctx context.Context, previous *node) (*node, error)

func newSelector(endpoints []string, opts settings) *selector {
	return &selector{endpoints: endpoints, opts: opts, tasks: task.NewGroup()}
}

func (s *selector) close() {
	s.mu.Lock() // a selection that get has decided on must start
	s.tasks.Stop()
	s.mu.Unlock()
	s.tasks.Wait()
}

// check returns the error for a call that must not start.
func (s *selector) check(ctx context.Context) error {
	switch {
	case s.tasks.Stopped():
		return driver.ErrClosed
	case ctx.Err() != nil:
		return apiconv.NotApplied(ctx.Err())
	}
	return nil
}

// get returns the current node, and selects one if necessary.
func (s *selector) get(ctx context.Context) (*node, error) {
	for {
		s.mu.Lock()
		n := s.node
		if err := s.check(ctx); err != nil || n != nil && n.usable() {
			s.mu.Unlock()
			return n, err
		}
		if n != nil {
			n.retire()
		}
		s.startSelection(s.findSuccessor)
		pending := s.selecting
		s.mu.Unlock()
		select {
		case <-pending.done:
		case <-ctx.Done():
			err := fmt.Errorf("no response from %s: %w", strings.Join(s.endpoints, ","), ctx.Err())
			return nil, apiconv.NotApplied(&driver.UnreachableError{Err: err})
		}
		if pending.node != nil || pending.err != nil {
			return pending.node, cmp.Or(s.check(ctx), pending.err)
		}
	}
}

// await is get, but allows for a daemon that is just starting, or busy with other connections.
func (s *selector) await(ctx context.Context) (*node, error) {
	start := time.Now()
	for failures := 1; ; failures++ {
		n, err := s.get(ctx)
		starting := errors.Is(err, syscall.ECONNREFUSED) && time.Since(start) < s.opts.Timeout
		busy := errors.Is(err, errBusy) && time.Since(start) < s.dialTimeout()
		if !starting && !busy || errors.Is(err, driver.ErrInvalid) {
			return n, err
		}
		pause := redialPause
		if busy {
			pause += pace.Retry(failures)
		}
		if task.Sleep(ctx, pause) != nil {
			return nil, errors.Join(err, ctx.Err())
		}
	}
}

// startSelection searches for a node, unless a search is under way. The mutex is held.
func (s *selector) startSelection(find finder) {
	if s.selecting != nil {
		return
	}
	ctx, cancel := context.WithCancel(s.tasks.Context())
	s.selecting = &selection{done: make(chan struct{}), cancel: cancel}
	previous := s.node
	s.tasks.Go(func() {
		defer cancel()
		n, err := find(ctx, previous)
		s.endSelection(ctx, n, err)
	})
}

// findSuccessor asks all nodes until it knows the cluster, because they might belong to
// different ones. After that any node will do, and a failover costs one handshake.
func (s *selector) findSuccessor(ctx context.Context, previous *node) (*node, error) {
	var probes []probe
	var avoid string
	if previous != nil {
		avoid = previous.addr
	}
	if previous == nil || !s.pinned() && !previous.info.Available {
		probes = s.probeAll(ctx, s.dialTimeout(), selectionGrace)
	} else {
		probes = s.probeInTurn(ctx, avoid)
	}
	n, err := choose(apiconv.Map(probes, s.rejectForeign), avoid)
	closeExcept(probes, n)
	if advice := explainLostMajority(probes); n != nil && advice != "" {
		n.advice.Store(&advice)
	}
	return n, err
}

// findLeader keeps the previous node unless the leader has another address.
func (s *selector) findLeader(ctx context.Context, previous *node) (*node, error) {
	probes := s.probeAll(ctx, s.patience(), selectionGrace)
	n, err := choose(apiconv.Map(probes, s.rejectForeign), "")
	if err != nil || !n.info.Leader || n.addr == previous.addr {
		n = nil
	}
	closeExcept(probes, n)
	return n, nil
}

// endSelection makes n the current node, unless it is nil or the search was canceled.
func (s *selector) endSelection(ctx context.Context, n *node, err error) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch {
	case ctx.Err() != nil && n != nil:
		n.conn.Close()
	case ctx.Err() != nil:
	case n != nil:
		s.adopt(n)
		s.selecting.node = n
	default:
		s.selecting.err = err
	}
	close(s.selecting.done)
	s.selecting = nil
}

// adopt replaces the current node. The mutex is held.
func (s *selector) adopt(n *node) {
	if previous := s.node; previous != nil {
		previous.retire()
		if n.addr == previous.addr {
			n.clocks.inherit(&previous.clocks)
		}
	}
	// A node that cannot serve may be the only one of its cluster, so it binds nobody.
	if n.info.Available {
		s.clusterID = cmp.Or(s.clusterID, n.info.ClusterId)
	}
	s.latency.Observe(n.greeting)
	s.node, n.since = n, time.Now()
	n.current, n.retire = context.WithCancel(s.tasks.Context())
	if !s.tasks.Go(func() { s.closeWhenRetired(n) }) {
		n.conn.Close()
	}
}

// closeWhenRetired lets the batches in progress finish first. Other calls get some time
// too, unless the node was left for its silence.
func (s *selector) closeWhenRetired(n *node) {
	<-n.current.Done()
	s.mu.Lock()
	silent := n.silent
	s.mu.Unlock()
	if !silent {
		_ = task.Sleep(s.tasks.Context(), s.patience())
	}
	n.closeWhenUnused()
}
