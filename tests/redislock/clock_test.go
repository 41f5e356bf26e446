package redislock_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	testrig "github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// scriptClock is a client hook that gives scripts a clock which only the test moves.
// The server never sees the original scripts, so every call falls back to EVAL. The hook
// removes the client's bound on the clock, by which each move would be a step.
type scriptClock struct {
	strictKeys
	micros atomic.Int64
}

func (c *scriptClock) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		micros := c.micros.Load()
		now := fmt.Sprintf("({'%d', '%d'})", micros/1e6, micros%1e6)
		for _, cmd := range cmds {
			if cmd.Name() == "eval" {
				source := strings.ReplaceAll(cmd.Args()[1].(string), "redis.call('TIME')", now)
				cmd.Args()[1] = strings.ReplaceAll(source, "call('TIME')", now)
				cmd.Args()[len(cmd.Args())-1] = ""
			}
		}
		return next(ctx, cmds)
	}
}

func (c *scriptClock) advance(d time.Duration) { c.micros.Add(d.Microseconds()) }

// clockedClients returns a client for each server, and their scripts' clock.
func clockedClients(t *testing.T, nodes ...*servers.Redis) ([]redis.UniversalClient, *scriptClock) {
	clock := &scriptClock{}
	clock.micros.Store(time.Now().UnixMicro())
	clients := clientsOf(t, nodes, redis.Options{DialerRetries: 1, MaxRetries: -1})
	for _, c := range clients {
		c.AddHook(clock)
	}
	return clients, clock
}

// clockedQuorum returns two of three nodes. The third is dead, so that no request is
// still on its way when a call returns.
func clockedQuorum(t *testing.T) (*redislock.Quorum, []*servers.Redis, *scriptClock) {
	nodes := servers.StartMasters(t, 3, nil)
	clients, clock := clockedClients(t, nodes...)
	q, err := redislock.NewQuorum(clients, &redislock.QuorumOptions{NodeTimeout: nodeTimeout, MaxTTL: time.Hour})
	must(t, err)
	t.Cleanup(func() { q.Close() })
	_, err = q.Inspect(t.Context(), "k") // a new quorum needs all nodes
	must(t, err)
	nodes[2].Kill()
	return q, nodes[:2], clock
}

func TestExactLeasesSingle(t *testing.T) {
	t.Parallel()
	clients, clock := clockedClients(t, servers.StartRedis(t, nil))
	testrig.ExactLeases(t, backend(t, clients[0], redislock.Options{}), clock.advance)
}

func TestExactLeasesQuorum(t *testing.T) {
	t.Parallel()
	q, _, clock := clockedQuorum(t)
	testrig.ExactLeases(t, q, clock.advance)
}

// hourWithMargin is a MaxTTL of an hour plus the margin for clock rates.
const hourWithMargin = time.Hour + time.Hour/50

func TestExactFailoverPause(t *testing.T) {
	t.Parallel()
	primary := startGroup(t, 1).nodes[0]
	primary.MustDo("ACL", "SETUSER", "default", "-client") // the replica's age is on the real clock
	clients, clock := clockedClients(t, primary)
	b := backend(t, clients[0], safe)
	wantPause(t, b, "for another")
	clock.advance(hourWithMargin - time.Microsecond)
	wantPause(t, b, "for another")
	clock.advance(time.Microsecond)
	grant(t, b, "free")
}

func TestExactQuarantine(t *testing.T) {
	t.Parallel()
	q, nodes, clock := clockedQuorum(t)
	nodes[1].MustDo("FLUSHALL")
	req := request("k", "a", time.Minute)
	req.Enqueue = true // a request without a ticket would repeat its split vote for longer
	for _, step := range []time.Duration{hourWithMargin - time.Microsecond, time.Microsecond} {
		if _, err := q.Acquire(t.Context(), req); !errors.Is(err, driver.ErrHeld) {
			t.Fatalf("Acquire during the quarantine = %v, want ErrHeld", err)
		}
		clock.advance(step)
	}
	mustAcquire(t, q, req)
}

// delayHook holds back pipelines until it is opened.
type delayHook struct {
	strictKeys
	held, open chan struct{}
}

func (h *delayHook) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		if ctx.Value(h) != nil {
			select {
			case h.held <- struct{}{}:
			case <-h.open:
			}
			<-h.open
		}
		return next(ctx, cmds)
	}
}

// By its bound on the clock, a renewal that was held up looks like one after a forward step.
// It must not bring back a lease whose holder has given up.
func TestLateRenewalRevivesNothing(t *testing.T) {
	t.Parallel()
	nodes := servers.StartMasters(t, 1, nil)
	hook := &delayHook{held: make(chan struct{}), open: make(chan struct{})}
	clients := clientsOf(t, nodes, redis.Options{})
	clients[0].AddHook(hook)
	b := openBackend(t, clients)
	// The server must know the script, or else the renewal would be sent again with a new bound.
	b.Extend(t.Context(), []driver.Renewal{{Lease: mustAcquire(t, b, request("other", "a", time.Minute))}})
	lease := mustAcquire(t, b, request("k", "a", time.Second))
	lease.TTL = time.Hour
	batch := []driver.Renewal{{Lease: lease}}
	done := make(chan struct{})
	go func() {
		defer close(done)
		b.Extend(context.WithValue(t.Context(), hook, true), batch)
	}()
	<-hook.held
	servers.Until(t, "the lease expires", func() bool {
		info, err := b.Inspect(t.Context(), "k")
		return err == nil && len(info.Holders) == 0
	})
	close(hook.open)
	<-done
	if !errors.Is(batch[0].Err, driver.ErrLost) {
		t.Errorf("the renewal returned %v, want ErrLost", batch[0].Err)
	}
	mustAcquire(t, b, request("k", "b", time.Minute))
}
