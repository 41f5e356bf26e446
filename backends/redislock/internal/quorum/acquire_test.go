package quorum

import (
	"cmp"
	"context"
	"errors"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// fakeNode is a client hook that handles scripts in place of a server. Only votes have
// eighteen arguments; all other scripts succeed.
type fakeNode struct {
	vote   func() ([]any, error)
	others atomic.Int64
	other  func(args []any) // sees the other scripts; may be nil
}

func (*fakeNode) DialHook(next redis.DialHook) redis.DialHook { return next }

func (*fakeNode) ProcessHook(next redis.ProcessHook) redis.ProcessHook { return next }

func (f *fakeNode) ProcessPipelineHook(redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(_ context.Context, cmds []redis.Cmder) error {
		for _, cmd := range cmds {
			reply, err := []any{int64(server.StatusOK)}, error(nil)
			if len(cmd.Args()) == 18 {
				reply, err = f.vote()
			} else {
				f.others.Add(1)
				if f.other != nil {
					f.other(cmd.Args())
				}
			}
			cmd.(interface{ SetVal(any) }).SetVal([]any{time.Now().UnixMicro(), reply})
			cmd.SetErr(err)
		}
		return nil
	}
}

var (
	errDial = &net.OpError{Op: "dial", Err: errors.New("refused by the test")}
	request = driver.Request{Key: "k", Owner: "a", TTL: time.Minute, Limit: 1, Enqueue: true}
)

// votesOnce returns a node that sends a ballot after a delay, and is unreachable for later votes.
func votesOnce(status int64, delay time.Duration) *fakeNode {
	var voted atomic.Bool
	return &fakeNode{vote: func() ([]any, error) {
		if voted.Swap(true) || status == unknown {
			return nil, errDial
		}
		time.Sleep(delay)
		return []any{status, "1", "7", "", "0", "1", "5", "0"}, nil
	}}
}

// fakeClient returns a client that cannot connect.
func fakeClient(t *testing.T, hook redis.Hook) *redis.Client {
	c := redis.NewClient(&redis.Options{Dialer: func(context.Context, string, string) (net.Conn, error) { return nil, errDial }, Addr: "127.0.0.1:1"})
	t.Cleanup(func() { c.Close() })
	c.AddHook(hook)
	return c
}

func fakeQuorum(t *testing.T, nodes ...*fakeNode) *Backend {
	t.Helper()
	var clients []redis.UniversalClient
	for _, n := range nodes {
		clients = append(clients, fakeClient(t, n))
	}
	b, err := New(clients, Options{NodeTimeout: 10 * time.Second, MaxTTL: time.Minute})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	for _, n := range b.nodes {
		n.finishSetup(nil)
	}
	b.setup.gate = make(chan struct{})
	close(b.setup.gate)
	return b
}

// The first vote may have left a ticket, although the second had no effect.
func TestSecondVoteFails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := fakeQuorum(t, votesOnce(grantedNow, 0), votesOnce(refused, 0), votesOnce(unknown, 0))
		if _, err := b.Acquire(t.Context(), request); err == nil || errors.Is(err, driver.ErrHeld) || storeerr.HadNoEffect(err) {
			t.Errorf("%v, want an unknown outcome", err)
		}
	})
}

func TestReleaseFollowsSlowVote(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		slow := votesOnce(grantedNow, time.Second)
		b := fakeQuorum(t, votesOnce(grantedNow, 0), votesOnce(grantedNow, 0), slow)
		lease, err := b.Acquire(t.Context(), request)
		if err := cmp.Or(err, b.Release(t.Context(), lease)); err != nil {
			t.Fatal(err)
		}
		synctest.Wait()
		if slow.others.Load() != 0 {
			t.Error("the release overtook the vote")
		}
		b.Close()
		if n := slow.others.Load(); n != 1 || len(b.owners.byID) != 0 {
			t.Errorf("%d releases reached the slow node and %d owners are left, want 1 and 0", n, len(b.owners.byID))
		}
	})
}

// A duplicate request that is given up must not roll back the grant of the original.
func TestConcurrentVotesOfOneOwner(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		n := &fakeNode{vote: func() ([]any, error) { return votesOnce(grantedNow, time.Second).vote() }}
		b := fakeQuorum(t, n, n, n)
		time.AfterFunc(time.Millisecond, func() {
			ctx, cancel := context.WithTimeout(t.Context(), time.Millisecond)
			defer cancel()
			_, _ = b.Acquire(ctx, request)
		})
		if _, err := b.Acquire(t.Context(), request); err != nil {
			t.Fatal(err)
		}
		if b.Close(); n.others.Load() != 0 {
			t.Errorf("%d rollbacks of a lock that is held", n.others.Load())
		}
	})
}

func TestCancellationIsNoTimeout(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := fakeQuorum(t, votesOnce(refused, time.Second), votesOnce(refused, time.Second), votesOnce(unknown, 0))
		ctx, cancel := context.WithCancel(t.Context())
		time.AfterFunc(time.Millisecond, cancel)
		_, err := b.Acquire(ctx, request)
		timedOut := errors.Is(err, context.DeadlineExceeded) || errors.As(err, new(*driver.UnreachableError))
		if !errors.Is(err, context.Canceled) || timedOut || storeerr.HadNoEffect(err) {
			t.Errorf("%v, want only a cancellation with an unknown outcome", err)
		}
	})
}

// Two nodes respond at once, and the third after the delay.
func TestTicketOfWaiter(t *testing.T) {
	const hung, nodeTimeout = 15 * time.Second, 10 * time.Second
	type ticket struct{ number, queued int64 }
	for name, tt := range map[string]struct {
		tickets     [3]ticket
		delay, wait time.Duration
		want        int64
	}{
		"new":                     {[3]ticket{{5, 0}, {9, 0}, {5, 0}}, time.Second, 0, 9},
		"agreed":                  {[3]ticket{{5, 1}, {5, 1}, {9, 0}}, time.Second, 0, 5},
		"missed by a node":        {[3]ticket{{5, 1}, {9, 0}, {5, 1}}, time.Second, time.Second, 5},
		"late on a node":          {[3]ticket{{5, 1}, {9, 1}, {5, 1}}, time.Second, time.Second, 5},
		"left over on a node":     {[3]ticket{{5, 1}, {9, 0}, {9, 0}}, time.Second, time.Second, 9},
		"missed, and a node hung": {[3]ticket{{5, 1}, {9, 0}, {5, 1}}, hung, nodeTimeout, 9},
	} {
		synctest.Test(t, func(t *testing.T) {
			var nodes []*fakeNode
			for i, delay := range []time.Duration{0, 0, tt.delay} {
				nodes = append(nodes, &fakeNode{vote: func() ([]any, error) {
					time.Sleep(delay)
					return []any{int64(refused), "1", "7", "holder", "1", "1", tt.tickets[i].number, tt.tickets[i].queued}, nil
				}})
			}
			b, start := fakeQuorum(t, nodes...), time.Now()
			if _, err := b.Acquire(t.Context(), request); !errors.Is(err, driver.ErrHeld) || time.Since(start) != tt.wait {
				t.Errorf("%s: %v after %v, want a refusal after %v", name, err, time.Since(start), tt.wait)
			}
			time.Sleep(hung)
			b.Close()
			for i, n := range nodes {
				if moved := n.others.Load() > 0; moved != (tt.tickets[i].number != tt.want) {
					t.Errorf("%s: node %d has ticket %d, moved: %v; want ticket %d", name, i, tt.tickets[i].number, moved, tt.want)
				}
			}
		})
	}
}
