package etcdlock_test

import (
	"context"
	"errors"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/driver"
)

func TestDeadServerIsUnreachable(t *testing.T) {
	t.Parallel()
	r := newFixture(t, ownSingle(t))
	used, unused := r.backend(nil), r.backend(nil)
	lease := r.Granted(used, exclusive("k", time.Minute))
	r.members[0].Kill()
	for _, b := range []*etcdlock.Backend{used, unused} {
		all := calls(b, lease)
		all["Listen"] = func(context.Context) error { return b.Listen(r.Ctx(), "m", func(driver.Event) {}) }
		for name, call := range all {
			r.Until(name+" returns an UnreachableError", func() bool {
				ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
				defer cancel()
				return errors.As(call(ctx), new(*driver.UnreachableError))
			})
		}
	}
}

func TestServerComesBackEmpty(t *testing.T) {
	t.Parallel()
	r := newFixture(t, ownSingle(t))
	a, b := r.manager(nil, nil), r.manager(nil, nil)
	for range 20 {
		r.Release(r.Acquire(a, "k", time.Hour))
	}
	l := r.Acquire(a, "k", time.Hour)
	waiter := r.queue(b, "k", time.Hour)
	r.members[0].RestartEmpty()
	r.Lost(l)
	second := r.Await(waiter, "the waiter from before the restart")
	third := r.queue(a, "k", time.Hour)
	r.Release(second)
	r.Release(r.Await(third, "a waiter from after the restart"))
}

func TestLossWhileNotListening(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	b, req := r.backend(nil), waiting("k", "o")
	r.Granted(b, req)
	r.endLease(b, r.lease(r.keys("k")[0]), req.TTL)
	if e := r.listen(b)(); e.Kind != driver.EventLost || e.Lease.Key != "k" {
		t.Errorf("event %+v, want the loss of k", e)
	}
}
