package sessionpool

import (
	"context"
	"strconv"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
)

// respondAfter makes the nth renewal take as long as delay says.
func (f *fixture) respondAfter(delay func(n int32) time.Duration) {
	var renewals atomic.Int32
	f.cfg.Renew = func(ctx context.Context, _ *session) (time.Time, error) {
		sent := time.Now()
		return sent, task.Sleep(ctx, delay(renewals.Add(1)))
	}
}

func TestLateRenewalCounts(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		const delay = ttl / 2
		f.respondAfter(func(int32) time.Duration { return delay })
		s := f.get(ttl, nil)
		f.sleep(ttl/4 + delay)
		if got := s.Renewed().Sub(s.Created); got != ttl/4 {
			t.Errorf("the session counts from %v, want from the first renewal's sending", got)
		}
	})
}

func TestDroppedRenewalIsSentAgain(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		f.respondAfter(func(n int32) time.Duration {
			if n == 1 {
				return time.Hour
			}
			return 0
		})
		s := f.get(ttl, nil)
		f.sleep(ttl/4 + ttl/6)
		if got := s.Renewed().Sub(s.Created); got != ttl/4+ttl/6 {
			t.Errorf("the session counts from %v, want from the second attempt", got)
		}
	})
}

func TestSlowCreationYieldsAUsableSession(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		const delay = ttl/2 + time.Second
		var attempts atomic.Int32
		f.cfg.Create = func(ctx context.Context, class time.Duration) (Info[struct{}], error) {
			info := Info[struct{}]{ID: strconv.Itoa(int(attempts.Add(1))), TTL: class, Created: time.Now()}
			return info, task.Sleep(ctx, delay)
		}
		start := time.Now()
		time.AfterFunc(2*delay, func() { f.cfg.Tasks.Stop() }) // ends a Get that never would
		if s := f.get(ttl, nil); s.ID != "1" || time.Since(start) != delay+latency {
			t.Errorf("got session %s after %v", s.ID, time.Since(start))
		}
		f.sleep(2 * delay)
		if len(f.destroyed) != int(attempts.Load())-1 {
			t.Errorf("destroyed %q of %d sessions", f.destroyed, attempts.Load())
		}
	})
}
