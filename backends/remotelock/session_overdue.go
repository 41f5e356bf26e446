package remotelock

import (
	"context"
	"errors"
	"fmt"
	"time"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// A frozen node and a slow one look the same until one of them responds. The selector
// therefore keeps a node whose request is overdue, and leaves it only once a new connection
// has been greeted. Responses that took long make it more patient.
const (
	patienceTrips = 3 // the patience in round trips of the slowest recent request
	maxTimeouts   = 8 // the longest patience, in multiples of Options.Timeout
)

// patience returns how long a request may take before it is overdue.
func (s *selector) patience() time.Duration {
	return min(max(patienceTrips*s.latency.Slowest(), s.opts.Timeout), s.maxPatience())
}

func (s *selector) maxPatience() time.Duration { return maxTimeouts * s.opts.Timeout }

// noteResponse records the round trip of a request to a node.
func (s *selector) noteResponse(n *node, took time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.latency.Observe(took)
	n.responses++
	if n.responses == busyClient && !n.info.Leader && n.info.ClusterId != "" && n == s.node {
		s.startSelection(s.findLeader)
	}
}

// awaitOverdue waits for the response to an overdue request, and meanwhile looks for
// another node. It reports false if the node is left first.
func awaitOverdue[T any](s *selector, n *node, responses <-chan T) (response T, ok bool) {
	defer s.clearSuspicion(n, s.suspect(n))
	retry := time.NewTicker(s.opts.Timeout)
	defer retry.Stop()
	for {
		select {
		case response = <-responses:
			return response, true
		case <-n.current.Done():
			return response, false
		case <-retry.C:
			s.mu.Lock()
			s.seekSuccessor(n)
			s.mu.Unlock()
		}
	}
}

// suspect counts an overdue request, and returns how many responses the node has sent.
func (s *selector) suspect(n *node) (responses int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n.overdue++
	s.seekSuccessor(n)
	return n.responses
}

// seekSuccessor starts a selection in the background. The mutex is held.
func (s *selector) seekSuccessor(n *node) {
	if n == s.node && n.usable() {
		n.silent = true
		s.startSelection(s.findSuccessor)
	}
}

// clearSuspicion undoes suspect. If the node has responded since and has no other overdue
// request, it was only slow, and the search for a successor ends.
func (s *selector) clearSuspicion(n *node, responses int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	n.overdue--
	if n.overdue > 0 || n.responses == responses || n != s.node || !n.usable() {
		return
	}
	n.silent = false
	if s.selecting != nil {
		s.selecting.cancel()
	}
}

// explainTimeout names a lost majority or a silent node as the cause of a context's deadline.
func (s *selector) explainTimeout(n *node, err error) error {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch advice := n.advice.Load(); {
	case !errors.Is(err, context.DeadlineExceeded):
	case advice != nil:
		return &driver.UnreachableError{Err: fmt.Errorf("%w; %s", err, *advice)}
	case n.silent:
		return &driver.UnreachableError{Err: fmt.Errorf("no response from %s: %w", n.addr, err)}
	}
	return err
}

// watch pings the node while a call with this context is slow, until stop is called. It is
// for calls that may take long on a healthy node. An idle client sends no such pings.
func (s *selector) watch(ctx context.Context, n *node) (stop func()) {
	running, cancel := context.WithCancel(s.tasks.Context())
	interval := s.opts.Timeout / 2
	timer := time.AfterFunc(interval, func() {
		for running.Err() == nil {
			s.ping(n)
			_ = task.Sleep(running, interval) // the loop sees the end of the call
		}
	})
	return func() {
		cancel()
		if timer.Stop() && errors.Is(contextError(ctx), context.DeadlineExceeded) {
			s.ping(n) // or callers with short deadlines would never leave a frozen node
		}
	}
}

// ping checks in the background that the node responds, unless that is already under way.
func (s *selector) ping(n *node) {
	if n.pinging.Swap(true) {
		return
	}
	s.tasks.Go(func() {
		defer n.pinging.Store(false)
		if n.current != nil {
			s.pingSelected(n)
		} else if !s.responds(s.tasks.Context(), n, s.patience()) {
			n.conn.Close() // it was connected for one call, and has no successor
		}
	})
}

func (s *selector) pingSelected(n *node) {
	ended := make(chan struct{})
	s.tasks.Go(func() {
		defer close(ended)
		if !s.responds(n.current, n, s.maxPatience()) {
			n.retire()
		}
	})
	select {
	case <-ended:
	case <-n.current.Done():
	case <-time.After(s.patience() / 2):
		awaitOverdue(s, n, ended)
	}
}

func (s *selector) responds(ctx context.Context, n *node, timeout time.Duration) bool {
	ctx, cancel := context.WithTimeout(ctx, timeout)
	defer cancel()
	sent := time.Now()
	if _, err := n.steps.Info(ctx, &dlmv1.InfoRequest{}); err != nil && !isResponse(err) {
		return false
	}
	s.noteResponse(n, time.Since(sent))
	return true
}
