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
	// setupTimeout limits work on a node that no call waits for.
	setupTimeout = 5 * time.Second
	// setupPause separates the tests of a minority that has failed.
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
	// gate is closed at the end of the last run that began while calls could not succeed.
	gate chan struct{}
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
	blocked := usable < b.majority || duplicate != nil
	if usable == len(b.nodes) || s.running || !blocked && time.Now().Before(s.nextRun) {
		return s.gate
	}
	done := make(chan struct{})
	if s.running = true; blocked {
		s.gate = done
	}
	b.spawn(func() {
		defer close(done)
		b.setUpNodes(context.Background(), blocked)
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running, s.nextRun = false, time.Now().Add(setupPause)
	})
	return s.gate
}

// nodeState is what the setup test has found on a node.
type nodeState struct {
	runID    string // empty without INFO
	instance string // identifies the server process
	empty    bool   // it has no marker
}

func (s nodeState) inUse() bool { return !s.empty }

// setUpNodes tests all nodes and bootstraps a new quorum, or tests only those that have failed.
func (b *Backend) setUpNodes(ctx context.Context, all bool) {
	r := broadcast(ctx, b, longRound, func(ctx context.Context, n *node) (state nodeState, err error) {
		if !all && n.setupError() == nil {
			return state, nil
		}
		err = server.UntilClosed(ctx, b.tasks, func(ctx context.Context) (err error) {
			state, err = b.testNode(ctx, n)
			return err
		})
		if err != nil {
			n.finishSetup(err)
			return state, err
		}
		return state, b.admit(n, state.runID)
	})
	// Once a majority is known to be in use, nothing depends on the other nodes.
	r.wait(ctx, func() bool { return r.count(nodeState.inUse) >= b.majority })
	r.waitAtMost(ctx, b.opts.NodeTimeout)
	switch inUse := r.count(nodeState.inUse); {
	case !all, len(r.values) < len(b.nodes):
	case inUse == 0:
		// All nodes are empty, so the quorum is new and may vote at once.
		broadcast(ctx, b, longRound, func(ctx context.Context, n *node) (string, error) {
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
		markers, _ := read(ctx, b, longRound, b.readMarker)
		if !slices.Contains(markers, "") || task.Sleep(ctx, bootstrapPause) != nil {
			return
		}
	}
}
