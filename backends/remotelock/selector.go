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
)

// selectionGrace is how long other nodes may take once one has responded.
const selectionGrace = 200 * time.Millisecond

const redialPause = 100 * time.Millisecond

// selector keeps a connection to the best node, and owns the backend's goroutines.
type selector struct {
	endpoints []string
	opts      Options
	open      context.Context
	cancel    context.CancelFunc
	tasks     sync.WaitGroup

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
	s := &selector{endpoints: endpoints, opts: opts}
	s.open, s.cancel = context.WithCancel(context.Background())
	return s
}

// spawn runs f in a goroutine, unless the selector is closed.
func (s *selector) spawn(f func()) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.open.Err() != nil {
		return false
	}
	s.tasks.Go(f)
	return true
}

func (s *selector) close() {
	s.mu.Lock()
	s.cancel()
	s.mu.Unlock()
	s.tasks.Wait()
}

// check returns the error for a call that must not start.
func (s *selector) check(ctx context.Context) error {
	switch {
	case s.open.Err() != nil:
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
		select {
		case <-ctx.Done():
			return nil, errors.Join(err, ctx.Err())
		case <-time.After(redialPause):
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
	probes := s.probeAll(s.open, selectionGrace)
	n, err := choose(apiconv.Map(probes, s.rejectForeign), avoid)
	closeExcept(probes, n)

	s.mu.Lock()
	defer s.mu.Unlock()
	if err == nil {
		s.clusterID = cmp.Or(s.clusterID, n.info.ClusterId)
		s.node, n.since = n, time.Now()
		n.current, n.retire = context.WithCancel(s.open)
		s.tasks.Go(func() { s.closeWhenRetired(n) })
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
	select {
	case <-s.open.Done():
	case <-time.After(s.opts.Timeout):
	}
	n.conn.Close()
}

// probe is the result of connecting to one address.
type probe struct {
	addr string
	node *node
	err  error
}

// probeAll connects to all addresses, and returns the results in order of
// arrival. It waits at most grace after the first success.
func (s *selector) probeAll(ctx context.Context, grace time.Duration) []probe {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	results := make(chan probe)
	var running sync.WaitGroup
	for _, endpoint := range s.endpoints {
		running.Go(func() { s.probeEndpoint(ctx, endpoint, results) })
	}
	go func() {
		running.Wait()
		close(results)
	}()
	var probes []probe
	for p := range results {
		if probes = append(probes, p); p.err == nil {
			time.AfterFunc(grace, cancel)
		}
	}
	return probes
}

func (s *selector) probeEndpoint(ctx context.Context, endpoint string, results chan<- probe) {
	// DNS has its own timeouts, and needs more than ours to try a second server.
	targets, err := resolve(ctx, s.opts.Resolver, endpoint)
	if err != nil || len(targets) == 0 {
		results <- probe{addr: endpoint, err: &driver.UnreachableError{Err: cmp.Or(err, errors.New("no DNS records"))}}
	}
	ctx, cancel := context.WithTimeout(ctx, s.opts.Timeout)
	defer cancel()
	var running sync.WaitGroup
	for _, t := range targets {
		running.Go(func() {
			n, err := dial(ctx, t, &s.opts)
			results <- probe{t.addr, n, err}
		})
	}
	running.Wait()
}

func closeExcept(probes []probe, keep *node) {
	for _, p := range probes {
		if p.node != nil && p.node != keep {
			p.node.conn.Close()
		}
	}
}

// choose returns the fastest node of the highest rank.
func choose(probes []probe, avoid string) (*node, error) {
	if err := checkOneCluster(probes); err != nil {
		return nil, err
	}
	var best *node
	var errs []error
	for _, p := range probes {
		if p.err != nil {
			errs = append(errs, fmt.Errorf("%s: %w", p.addr, p.err))
		} else if best == nil || rank(p.node, avoid) > rank(best, avoid) {
			best = p.node
		}
	}
	if best == nil {
		return nil, apiconv.NotApplied(errors.Join(errs...))
	}
	return best, nil
}

func rank(n *node, avoid string) int {
	switch failed := n.addr == avoid; {
	case !n.info.Available && failed:
		return 0
	case !n.info.Available:
		return 1
	case failed:
		return 2
	case !n.info.Leader:
		return 3
	}
	return 4
}

// checkOneCluster refuses endpoints that would each grant the same key.
func checkOneCluster(probes []probe) error {
	var first *node
	for _, p := range probes {
		if p.node == nil || p.node.info.ClusterId == "" {
			continue
		}
		if first = cmp.Or(first, p.node); first.info.ClusterId != p.node.info.ClusterId {
			return apiconv.Refusef(driver.ErrInvalid, "%s and %s belong to different clusters", first.addr, p.addr)
		}
	}
	return nil
}
