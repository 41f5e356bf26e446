package etcdlock_test

import (
	"errors"
	"fmt"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// All holders lose their grants, also where they are more than fit in a transaction, and
// those who waited for them enter.
func TestForceReleaseOfMany(t *testing.T) {
	t.Parallel()
	for name, start := range map[string]func(testing.TB) []*servers.Etcd{"new": single, "old": old, "fewer operations allowed": few} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, start(t))
			b := r.backend(nil)
			const permits, waiting = 150, 3
			request := func(i int) driver.Request {
				return driver.Request{Key: "k", Owner: fmt.Sprint("o", i), TTL: time.Minute, Limit: permits, Enqueue: true}
			}
			leases := make([]driver.Lease, permits)
			for i := range leases {
				var err error
				if leases[i], err = b.Acquire(r.Ctx(), request(i)); err != nil {
					t.Fatal(err)
				}
			}
			for i := range waiting {
				if lease, err := b.Acquire(r.Ctx(), request(permits+i)); !errors.Is(err, driver.ErrHeld) {
					t.Fatalf("%+v, %v, want ErrHeld", lease, err)
				}
			}
			removed, err := b.ForceRelease(r.Ctx(), "k", 0)
			if err != nil || len(removed) != permits {
				t.Fatalf("%d grants removed, %v, want %d", len(removed), err, permits)
			}
			for i, h := range removed {
				if h.Owner != leases[i].Owner || h.Token != leases[i].Token {
					t.Errorf("%+v removed, want %+v", h, leases[i])
				}
			}
			info, err := b.Inspect(r.Ctx(), "k")
			if err != nil || len(info.Holders) != waiting || len(info.Waiters) != 0 {
				t.Errorf("%+v, %v, want those who waited as holders", info, err)
			}
		})
	}
}

// Who may only read cannot take a lock from its holder, though many servers look for
// rights in a part of a request only.
func TestForceReleaseWithoutRights(t *testing.T) {
	ownVersions(t, func(t *testing.T, start func(testing.TB) []*servers.Etcd) {
		r := newFixture(t, start(t))
		r.enableAuth(clientv3.PermissionType(clientv3.PermRead), r.prefix)
		ctx, b, reader := r.Ctx(), r.backend(nil, login("root")), r.backend(nil, login("app"))
		lease := r.Granted(b, exclusive("k", 20*time.Second))
		removed, err := reader.ForceRelease(ctx, "k", 0)
		if wantProblem(t, err, driver.ErrInvalid, etcdlock.ProblemPermission); len(removed) > 0 {
			t.Errorf("%+v removed", removed)
		}
		if err := b.Release(ctx, lease); err != nil {
			t.Errorf("the release of the holder: %v", err)
		}
	})
}
