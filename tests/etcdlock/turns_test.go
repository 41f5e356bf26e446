package etcdlock_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// A waiter that asks again writes nothing, whether its first call was answered
// or not.
func TestWaiterWritesOnce(t *testing.T) {
	versions(t, func(t *testing.T, start func(testing.TB) []*servers.Etcd) {
		r := newFixture(t, start(t))
		cut := rig.NewNetwork(t)
		b := r.backend(cut)
		holder := exclusive("k", 20*time.Second)
		if _, err := b.Acquire(r.Ctx(), holder); err != nil {
			t.Fatal(err)
		}
		p, err := cut.Proxy(r.members[0].Addr())
		if err != nil {
			t.Fatal(err)
		}
		for i, answered := range []bool{true, false} {
			req := holder
			req.Owner, req.Enqueue = fmt.Sprint("waiter", i), true
			if !answered {
				p.Hold(servers.Down)
				cancel := r.startAcquire(b, req)
				r.Until("the ticket is made", func() bool { return len(r.keys("k")) == i+2 })
				if cancel() == nil {
					t.Fatal("it was answered")
				}
				p.Resume()
			}
			for range 30 {
				wantHeld(t, b, req)
			}
			name := r.keys("k")[i+1]
			resp, err := r.admin.Get(r.Ctx(), name)
			if err != nil || len(resp.Kvs) != 1 {
				t.Fatalf("%v, %v", resp, err)
			}
			if n := resp.Kvs[0].Version; n != 1 {
				t.Errorf("answered %v: the ticket was written %d times", answered, n)
			}
		}
	})
}

func wantHeld(t *testing.T, b driver.Backend, req driver.Request) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), rig.Timeout)
	defer cancel()
	_, err := b.Acquire(ctx, req)
	if _, ok := errors.AsType[*driver.HeldError](err); !ok {
		t.Errorf("%s: %v", req.Owner, err)
	}
}
