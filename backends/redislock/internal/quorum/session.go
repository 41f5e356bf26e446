package quorum

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	setupTimeout = 5 * time.Second
	// setupPause separates the tests of nodes that have failed.
	setupPause = time.Second
	// These limit the wait for another client that is bootstrapping the quorum.
	bootstrapPolls = 10
	bootstrapPause = 20 * time.Millisecond
)

// setup schedules the tests of the nodes.
type setup struct {
	mu      sync.Mutex
	running bool
	nextRun time.Time
	// gate is closed at the end of the last run that began without a usable majority.
	gate      chan struct{}
	duplicate error // two clients connect to one server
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
	b.setup.mu.Lock()
	defer b.setup.mu.Unlock()
	return b.setup.duplicate
}

func (b *Backend) startSetupIfDue() (gate <-chan struct{}) {
	s := &b.setup
	s.mu.Lock()
	defer s.mu.Unlock()
	usable := 0
	for _, n := range b.nodes {
		if n.setupError() == nil {
			usable++
		}
	}
	if usable == len(b.nodes) || s.running || time.Now().Before(s.nextRun) {
		return s.gate
	}
	done := make(chan struct{})
	if s.running = true; usable < b.majority {
		s.gate = done
	}
	b.spawn(func() {
		defer close(done)
		b.setUpNodes(context.Background(), usable == 0)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running, s.nextRun = false, time.Now().Add(setupPause)
	})
	return s.gate
}

// nodeState is what the setup test has found on a node.
type nodeState struct {
	instance string // identifies the server process
	empty    bool   // it has no marker
}

func (s nodeState) inUse() bool { return !s.empty }

func (b *Backend) setUpNodes(ctx context.Context, first bool) {
	r := broadcast(ctx, b, schedule{timeout: setupTimeout}, func(ctx context.Context, n *node) (state nodeState, err error) {
		if n.setupError() == nil {
			return state, nil
		}
		err = server.UntilClosed(ctx, b.tasks, func(ctx context.Context) (err error) {
			state, err = b.testNode(ctx, n)
			return err
		})
		n.finishSetup(err)
		return state, err
	})
	// Once a majority is known to be in use, nothing depends on the other nodes.
	r.wait(ctx, func() bool { return r.count(nodeState.inUse) >= b.majority })
	r.waitAtMost(ctx, b.opts.NodeTimeout)
	switch inUse := r.count(nodeState.inUse); {
	case !first, len(r.values) < len(b.nodes):
	case inUse == 0:
		// All nodes are empty, so the quorum is new and may vote at once.
		broadcast(ctx, b, schedule{timeout: setupTimeout}, func(ctx context.Context, n *node) (string, error) {
			return b.bootstrap(ctx, n, r.results[n.index].value.instance)
		}).waitAll(ctx)
	case inUse < len(b.nodes):
		b.awaitBootstrap(b.tasks.Context())
	}
}

func (b *Backend) testNode(ctx context.Context, n *node) (state nodeState, err error) {
	info, err := n.conn.Verify(ctx)
	if err != nil {
		return state, err
	}
	now, _ := info.Int("server_time_usec")
	b.clock.observe(now)
	if state.instance = info["run_id"]; state.instance != "" {
		err = b.registerRunID(n, state.instance)
	} else {
		state.instance, err = b.bootstrap(ctx, n, "")
	}
	if err != nil {
		return state, err
	}
	marker, err := b.readMarker(ctx, n)
	state.empty = marker == ""
	return state, err
}

func (b *Backend) registerRunID(n *node, id string) error {
	b.setup.mu.Lock()
	defer b.setup.mu.Unlock()
	n.runID = id
	if i := slices.IndexFunc(b.nodes, func(other *node) bool { return other != n && other.runID == id }); i >= 0 {
		detail := fmt.Sprintf("clients %d and %d lead to the server with run id %s", min(i, n.index), max(i, n.index), id)
		b.setup.duplicate = server.Permanent(server.ProblemSameServer, nil, detail)
	}
	return b.setup.duplicate
}

// readMarker returns a node's marker, or "" if it has none.
func (b *Backend) readMarker(ctx context.Context, n *node) (string, error) {
	value, err := n.conn.Command(ctx, "get", b.markerKey())
	if err != nil && !errors.Is(err, redis.Nil) {
		return "", server.Classify(err)
	}
	marker, _ := value.(string)
	return marker, nil
}

// bootstrap marks a node as new if it is still the given instance, and returns its instance.
func (b *Backend) bootstrap(ctx context.Context, n *node, instance string) (string, error) {
	reply, err := n.conn.Do(ctx, server.Call{Script: bootstrapScript, Keys: []string{b.markerKey()}, Args: []any{instance}})
	if err != nil {
		return "", err
	}
	return reply.Text(), reply.Err()
}

// awaitBootstrap gives another client time to mark the remaining nodes. Those that stay
// empty have lost their data.
func (b *Backend) awaitBootstrap(ctx context.Context) {
	for range bootstrapPolls {
		markers, _ := read(ctx, b, setupTimeout, b.readMarker)
		if !slices.Contains(markers, "") || task.Sleep(ctx, bootstrapPause) != nil {
			return
		}
	}
}
