package quorum

import (
	"context"
	"errors"
	"fmt"
	"net"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

const (
	// setupTimeout limits work on a node that no call waits for.
	setupTimeout = 5 * time.Second
	// setupPause separates the tests of a minority that has failed.
	setupPause = time.Second
	// setupAttempts limits how often a step of the setup is sent over connections that break.
	setupAttempts = 3
)

// setup schedules the tests of the nodes.
type setup struct {
	mu      sync.Mutex
	running bool
	nextRun time.Time
	// done is closed at the end of the last run that began while calls could not succeed.
	// gate is closed then too, or as soon as that run has set doubt.
	gate, done chan struct{}
	// doubt is set while the quorum may be new; see bootstrap.go.
	doubt *doubtError
}

// ready starts every call. Until a majority is usable, it waits for a running setup: a
// vote before the bootstrap would make new nodes assume that they have lost data.
func (b *Backend) ready(ctx context.Context) error {
	if err := server.Admit(ctx, b.tasks); err != nil {
		return err
	}
	select {
	case <-b.startSetupIfDue():
	case <-ctx.Done():
		return storeerr.NotApplied(fmt.Errorf("redislock: connecting to the nodes: %w", server.NoResponse(ctx)))
	}
	_, duplicate := b.setupResult()
	return duplicate
}

// setupResult counts the nodes that have passed. Its error reports that two clients
// connect to one server.
func (b *Backend) setupResult() (usable int, duplicate error) {
	for _, n := range b.nodes {
		switch err := n.setupError(); {
		case err == nil:
			usable++
		case server.ProblemOf(err) == server.ProblemSameServer:
			duplicate = err
		}
	}
	return usable, duplicate
}

// startSetupIfDue starts a run at once if calls cannot succeed, so that no failure
// outlives its cause.
func (b *Backend) startSetupIfDue() (gate <-chan struct{}) {
	s := &b.setup
	s.mu.Lock()
	defer s.mu.Unlock()
	usable, duplicate := b.setupResult()
	blocked := usable < b.majority || duplicate != nil || s.doubt != nil
	due := blocked || usable < len(b.nodes) && !time.Now().Before(s.nextRun)
	if s.running || !due {
		return s.gate
	}
	s.running = true
	opened, done := make(chan struct{}), make(chan struct{})
	if blocked {
		s.gate, s.done = opened, done
	}
	openGate := sync.OnceFunc(func() { close(opened) })
	b.spawn(func() {
		defer close(done)
		defer openGate()
		doubt := b.setUpNodes(context.Background(), blocked, func(doubt *doubtError) {
			s.mu.Lock()
			defer s.mu.Unlock()
			s.doubt = doubt
			openGate()
		})
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running, s.nextRun, s.doubt = false, time.Now().Add(setupPause), doubt
	})
	return s.gate
}

// nodeState is what the setup test has found on a node.
type nodeState struct {
	runID    string // empty without INFO
	instance string // identifies the server process
	empty    bool   // it has no marker, or a provisional one
}

func (s nodeState) inUse() bool { return !s.empty }

// setUpNodes tests all nodes and bootstraps a new quorum, or tests only those that have failed.
// If the quorum may be new, it reports that while it waits for nodes, and returns it if they fail.
func (b *Backend) setUpNodes(ctx context.Context, all bool, report func(*doubtError)) *doubtError {
	r := broadcast(ctx, b, longRound, func(ctx context.Context, n *node) (state nodeState, err error) {
		if !all && n.setupError() == nil {
			return state, nil
		}
		err = server.UntilClosed(ctx, b.tasks, func(ctx context.Context) (err error) {
			state, err = repeatIfCut(func() (nodeState, error) { return b.testNode(ctx, n) })
			return err
		})
		if err != nil {
			n.finishSetup(err)
			return state, err
		}
		return state, b.admit(n, state.runID)
	})
	if all {
		if mayBeNew, doubt := b.decideIfNew(r, report); mayBeNew {
			r.stopRequests(0)
			return doubt
		}
	}
	// Once a majority is known to be in use, nothing depends on the other nodes.
	r.wait(ctx, func() bool { return r.count(nodeState.inUse) >= b.majority })
	r.waitAtMost(ctx, b.opts.NodeTimeout)
	if all && len(r.values) == len(b.nodes) && r.count(nodeState.inUse) < len(b.nodes) {
		b.awaitBootstrap(b.tasks.Context())
	}
	return nil
}

// repeatIfCut repeats an idempotent request whose connection has broken.
func repeatIfCut[T any](request func() (T, error)) (T, error) {
	for attempt := 1; ; attempt++ {
		value, err := request()
		broken := isNetworkError(err) || errors.Is(err, net.ErrClosed)
		cut := broken && !server.NotConnected(err) && !server.IsTimeout(err)
		if !cut || attempt == setupAttempts {
			return value, err
		}
	}
}

func (b *Backend) testNode(ctx context.Context, n *node) (state nodeState, err error) {
	info, err := n.conn.Verify(ctx)
	if err != nil {
		return state, err
	}
	now, _ := info.Int("server_time_usec")
	b.clock.observe(now)
	if state.runID, state.instance = info["run_id"], info["run_id"]; state.runID == "" {
		if state.instance, err = b.bootstrap(ctx, n, ""); err != nil {
			return state, err
		}
	}
	marker, err := b.readMarker(ctx, n)
	state.empty = marker == ""
	return state, err
}

// admit lets a node that has passed its test vote, unless another client leads to the
// same server. Then both must pass again, so that no outdated run ID is compared.
func (b *Backend) admit(n *node, runID string) error {
	b.setup.mu.Lock()
	defer b.setup.mu.Unlock()
	i := slices.IndexFunc(b.nodes, func(other *node) bool { return other != n && other.runID == runID })
	if runID == "" || i < 0 {
		n.runID = runID
		n.finishSetup(nil)
		return nil
	}
	detail := fmt.Sprintf("clients %d and %d lead to the server with run id %s", min(i, n.index), max(i, n.index), runID)
	err := server.Permanent(server.ProblemSameServer, nil, detail)
	for _, duplicate := range []*node{n, b.nodes[i]} {
		duplicate.runID = ""
		duplicate.finishSetup(err)
	}
	return err
}

// contact starts a node's quarantine if it has lost data, and returns the time left.
func (b *Backend) contact(ctx context.Context, conn *server.Conn) (time.Duration, error) {
	reply, err := conn.Do(ctx, server.Call{Script: contactScript, Keys: b.withNodeKeys(), Args: []any{server.Micros(b.opts.quarantine())}})
	if err != nil {
		return 0, err
	}
	return reply.Duration(), reply.Err()
}
