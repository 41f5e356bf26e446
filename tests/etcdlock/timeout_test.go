package etcdlock_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"golang.org/x/sync/errgroup"

	"github.com/go-dlm/dlm/driver"
)

// The callers of a batch that has timed out all withdraw at once, from a server that is slow already.
func TestWithdrawalsTakeTurns(t *testing.T) {
	t.Parallel()
	const callers, turns = 50, 4
	var mu sync.Mutex
	var began []time.Time // of the reads, each of which takes at least readTime
	const readTime = 20 * time.Millisecond
	r := newFixture(t, single(t))
	b := r.backend(nil, intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
		if strings.Contains(call, "/Range") && strings.Contains(call, "withdrawn") {
			mu.Lock()
			began = append(began, time.Now())
			mu.Unlock()
			time.Sleep(readTime)
		}
		return send(ctx)
	}))
	var withdrawals errgroup.Group
	for i := range callers {
		withdrawals.Go(func() error {
			return b.Release(t.Context(), driver.Lease{Key: fmt.Sprint("withdrawn", i), Owner: "gone"})
		})
	}
	r.Must(withdrawals.Wait())
	if len(began) < callers {
		t.Fatalf("%d reads for %d withdrawals", len(began), callers)
	}
	// A slow machine only spreads the reads further.
	if took, least := began[len(began)-1].Sub(began[0]), (callers/turns-1)*readTime; took < least {
		t.Errorf("all reads began within %v; %d at a time take at least %v", took, turns, least)
	}
}

// The callers of such a batch may also retry. The refused creation has read the queue already.
func TestRetryAfterLostResponseDoesNotPoll(t *testing.T) {
	t.Parallel()
	var lose atomic.Bool
	var polls atomic.Int64
	r := newFixture(t, single(t))
	b := r.backend(nil, intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
		err := send(ctx)
		switch {
		case !strings.Contains(call, "retried"):
		case strings.Contains(call, "/Range"):
			polls.Add(1)
		case err == nil && lose.Swap(false):
			return context.DeadlineExceeded
		}
		return err
	}))
	req := exclusive("retried", time.Minute)
	lose.Store(true)
	if _, err := b.Acquire(t.Context(), req); err == nil {
		t.Fatal("the response was not lost")
	}
	r.Granted(b, req)
	if n := polls.Load(); n != 0 {
		t.Errorf("the retry polled %d times", n)
	}
}
