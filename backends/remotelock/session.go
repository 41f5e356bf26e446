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
)

// selectionGrace is how long other nodes may take once one has responded.
const selectionGrace = 200 * time.Millisecond

const redialPause = 100 * time.Millisecond

// selector keeps a connection to the best node, and owns the backend's goroutines.
type selector struct {
	endpoints []string
	opts      Options
	tasks     *task.Group

	mu        sync.Mutex
	node      *node
	selecting *selection
	clusterID string // of the first cluster used
}

// selection is a search for a node, shared by all calls that need one.
type selection struct {
	done chan struct{}
	node *node
	err  error
}

func newSelector(endpoints []string, opts Options) *selector {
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
	s.mu.Lock()
	n := s.node
	if err := s.check(ctx); err != nil || n != nil && n.usable() {
		s.mu.Unlock()
		return n, err
	}
	if s.selecting == nil {
		s.selecting = &selection{done: make(chan struct{})}
		s.tasks.Go(func() { s.replace(n) })
	}
	pending := s.selecting
	s.mu.Unlock()
	select {
	case <-pending.done:
		return pending.node, cmp.Or(s.check(ctx), pending.err)
	case <-ctx.Done():
		err := fmt.Errorf("no response from %s: %w", strings.Join(s.endpoints, ","), ctx.Err())
		return nil, apiconv.NotApplied(&driver.UnreachableError{Err: err})
	}
}

// await is get, but allows for a daemon that is just starting.
func (s *selector) await(ctx context.Context) (*node, error) {
	for start := time.Now(); ; {
		n, err := s.get(ctx)
		if !errors.Is(err, syscall.ECONNREFUSED) || errors.Is(err, driver.ErrInvalid) || time.Since(start) >= s.opts.Timeout {
			return n, err
		}
		if task.Sleep(ctx, redialPause) != nil {
			return nil, errors.Join(err, ctx.Err())
		}
	}
}

// replace selects the successor of a node, which may be nil.
func (s *selector) replace(previous *node) {
	var avoid string
	if previous != nil {
		avoid = previous.addr
		previous.retire()
	}
	probes := s.probeAll(s.tasks.Context(), selectionGrace)
	n, err := choose(apiconv.Map(probes, s.rejectForeign), avoid)
	closeExcept(probes, n)

	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		s.clusterID = cmp.Or(s.clusterID, n.info.ClusterId)
		if n.addr == avoid {
			n.clocks.inherit(&previous.clocks)
		}
		s.node, n.since = n, time.Now()
		n.current, n.retire = context.WithCancel(s.tasks.Context())
		if !s.tasks.Go(func() { s.closeWhenRetired(n) }) {
			n.conn.Close()
		}
	}
	s.selecting.node, s.selecting.err = n, err
	close(s.selecting.done)
	s.selecting = nil
}

var errForeignCluster = errors.New("the node is not in the cluster that this client has used; if that was replaced, restart the client")

// rejectForeign excludes a node that does not know this backend's locks.
func (s *selector) rejectForeign(p probe) probe {
	s.mu.Lock()
	defer s.mu.Unlock()
	if p.err == nil && s.clusterID != "" && p.node.info.ClusterId != s.clusterID {
		return probe{addr: p.addr, err: errForeignCluster}
	}
	return p
}

// pinCluster checks the cluster of a response. The node may have had none when
// it was selected.
func (s *selector) pinCluster(id string) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.clusterID = cmp.Or(s.clusterID, id); id != s.clusterID {
		return errForeignCluster
	}
	return nil
}

// closeWhenRetired lets the calls in progress finish first.
func (s *selector) closeWhenRetired(n *node) {
	<-n.current.Done()
	_ = task.Sleep(s.tasks.Context(), s.opts.Timeout)
	n.conn.Close()
}
