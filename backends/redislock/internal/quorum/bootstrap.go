package quorum

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// A quorum is new if all its nodes are empty. While some are empty and the others do not
// respond, it is in doubt: the empty ones may have lost locks that the others still have.
//
// The client then starts their quarantine with a provisional marker, and sends them no votes or
// reads. Such a node still counts as empty, so any client that reaches all nodes can bootstrap
// the quorum. Every other script makes the marker final, as when an earlier holder renews.

const (
	// provisionalTag is part of a provisional marker; see lua/provisional.lua.
	provisionalTag = " empty/"
	// These limit the wait for another client that is bootstrapping the quorum.
	bootstrapPolls = 10
	bootstrapPause = 20 * time.Millisecond
)

// doubtError reports that the quorum may be new.
type doubtError struct {
	cause error // describes the nodes that have not responded
	// until is the end of the quarantine. It is zero if the empty nodes are no majority.
	until time.Time
}

func (e *doubtError) hasMajority() bool { return !e.until.IsZero() }

func (e *doubtError) left() time.Duration { return max(time.Until(e.until), 0) }

func (e *doubtError) Error() string {
	if !e.hasMajority() {
		return e.cause.Error()
	}
	return fmt.Sprintf("%v; those that answered are empty, and grant when all nodes respond or after a quarantine of %v",
		e.cause, e.left().Round(time.Second))
}

func (e *doubtError) Unwrap() error { return e.cause }

// keepWaiting turns a doubt into a refusal for a waiter, which then outlasts the quarantine.
// Anyone else must not conclude that the key has a holder.
func keepWaiting(req driver.Request, err error) error {
	if doubt, ok := errors.AsType[*doubtError](err); ok && req.Enqueue && doubt.hasMajority() {
		return &driver.HeldError{Remaining: doubt.left(), Reason: doubt.Error()}
	}
	return err
}

func (s *setup) currentDoubt() *doubtError {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.doubt
}

// readyToContact is ready for a call that is no evidence of an earlier holder. It waits for the
// slow nodes of a quorum in doubt, and fails if the doubt remains.
func (b *Backend) readyToContact(ctx context.Context) error {
	if err := b.ready(ctx); err != nil {
		return err
	}
	b.setup.mu.Lock()
	doubt, done := b.setup.doubt, b.setup.done
	b.setup.mu.Unlock()
	if doubt == nil {
		return nil
	}
	select {
	case <-done:
	case <-ctx.Done():
	}
	if doubt = b.setup.currentDoubt(); doubt != nil {
		return storeerr.NotApplied(withContextError(ctx, doubt))
	}
	return b.ready(ctx)
}

// decideIfNew waits for the tests of all nodes, and bootstraps the quorum if all are empty. It
// reports false once a node is in use, or a majority has finished its quarantine.
func (b *Backend) decideIfNew(tests *round[nodeState], report func(*doubtError)) (mayBeNew bool, _ *doubtError) {
	ctx := b.tasks.Context()
	inUse := func() bool { return tests.count(nodeState.inUse) > 0 }
	tests.waitWithoutGrace(ctx, func() bool { return tests.hasMajority() || len(tests.errs) >= b.majority })
	for {
		poll, cancel := context.WithTimeout(ctx, setupPause)
		tests.waitWithoutGrace(poll, inUse)
		cancel()
		if inUse() || len(tests.errs) == len(b.nodes) {
			return false, nil
		}
		if len(tests.values) == len(b.nodes) {
			b.bootstrapAll(tests)
			return true, nil
		}
		doubt := b.markProvisionally(ctx, tests)
		if doubt == nil {
			return false, nil
		}
		// Only the next run tests a failed node again.
		failed := len(tests.errs) > 0
		if failed || !time.Now().Before(tests.deadline) || ctx.Err() != nil {
			return true, doubt
		}
		report(doubt)
	}
}

// markProvisionally starts the quarantine of the nodes that were found empty. It returns nil
// if there is no doubt any more.
func (b *Backend) markProvisionally(ctx context.Context, tests *round[nodeState]) *doubtError {
	s := longRound
	for i := range b.nodes {
		if !slices.Contains(tests.responded, i) {
			s.skip = append(s.skip, i)
		}
	}
	call := server.Call{Script: provisionalScript, Keys: []string{b.markerKey()}, Args: []any{server.Micros(b.opts.quarantine())}}
	type mark struct {
		final bool
		left  time.Duration
	}
	marks := broadcast(ctx, b, s, func(ctx context.Context, n *node) (mark, error) {
		reply, err := repeatIfCut(func() (*server.Reply, error) { return n.conn.Do(ctx, call) })
		if err != nil {
			return mark{}, err
		}
		return mark{final: reply.Int() == 1, left: reply.Duration()}, reply.Err()
	})
	marks.waitAll(ctx)
	var left time.Duration
	for _, m := range marks.values {
		if m.final {
			return nil
		}
		left = max(left, m.left)
	}
	doubt := &doubtError{cause: tests.undecided(ctx)}
	if !tests.hasMajority() {
		return doubt
	}
	if left == 0 {
		return nil
	}
	doubt.until = time.Now().Add(left)
	return doubt
}

// bootstrapAll lets the nodes of a new quorum vote at once. Close does not interrupt it,
// because a node that it misses is taken to have lost its data.
func (b *Backend) bootstrapAll(tests *round[nodeState]) {
	ctx := context.Background()
	broadcast(ctx, b, longRound, func(ctx context.Context, n *node) (string, error) {
		instance := tests.results[n.index].value.instance
		return repeatIfCut(func() (string, error) { return b.bootstrap(ctx, n, instance) })
	}).waitAll(ctx)
}

// readMarker returns a node's marker, or "" if it has none or a provisional one.
func (b *Backend) readMarker(ctx context.Context, n *node) (string, error) {
	value, err := n.conn.Command(ctx, "get", b.markerKey())
	if err != nil && !errors.Is(err, redis.Nil) {
		return "", server.Classify(err)
	}
	marker, _ := value.(string)
	if strings.Contains(marker, provisionalTag) {
		return "", nil
	}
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
