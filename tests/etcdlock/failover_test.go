package etcdlock_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// A write that got no response ends with the next election. Its outcome is
// unknown, so the owner's release also keeps it from applying later.
func TestFailoverEndsLostWrite(t *testing.T) {
	ownVersions(t, func(t *testing.T, start starter) {
		r := newFixture(t, start(t))
		var lost atomic.Bool
		var deliver func(context.Context) error
		b := r.backend(nil, intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
			if creates(call) && lost.CompareAndSwap(false, true) {
				deliver = send
				<-ctx.Done()
				return ctx.Err()
			}
			return send(ctx)
		}))
		ctx, req, done := r.Ctx(), exclusive("k", time.Hour), make(chan error, 1)
		go func() { done <- errOf(b.Acquire(ctx, req)) }()
		r.Until("the write is lost", lost.Load)
		r.members[0].Restart() // starts a new term
		err := <-done
		if err == nil || !strings.Contains(err.Error(), "leader changed") || errors.Is(err, driver.ErrNotApplied) || errors.Is(err, context.Canceled) {
			t.Fatalf("Acquire = %v, want an unknown outcome that names the failover", err)
		}
		r.Must(b.Release(r.Ctx(), r.Granted(b, req)))
		r.Must(deliver(r.Ctx()))
		if left := r.keys("k"); len(left) > 0 {
			t.Errorf("the late write created %q", left)
		}
	})
}
