package etcdlock_test

import (
	"context"
	"fmt"
	"strings"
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
	var reads atomic.Int64
	resume := make(chan struct{})
	r := newFixture(t, single(t))
	b := r.backend(nil, intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
		if strings.Contains(call, "/Range") && strings.Contains(call, "withdrawn") {
			reads.Add(1)
			select {
			case <-resume:
			case <-ctx.Done():
			}
		}
		return send(ctx)
	}))
	var withdrawals errgroup.Group
	began := time.Now()
	for i := range callers {
		withdrawals.Go(func() error {
			return b.Release(t.Context(), driver.Lease{Key: fmt.Sprint("withdrawn", i), Owner: "gone"})
		})
	}
	r.Until("the first withdrawals read", func() bool { return reads.Load() >= turns })
	// Another backend's grant also needs a read, which must not queue behind them.
	r.Must(b.Release(r.Ctx(), r.Granted(r.backend(nil), exclusive("by handle", time.Minute))))
	// A turn passes to the next caller after a second, in case the server hangs.
	n := reads.Load()
	if most := turns * (1 + int64(time.Since(began)/time.Second)); n > most {
		t.Errorf("%d reads are in flight, want at most %d", n, most)
	}
	close(resume)
	r.Must(withdrawals.Wait())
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
