package etcdlock_test

import (
	"errors"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/driver"
)

// A detached lock outlives its backend, whatever else that backend does with the key.
func TestDetach(t *testing.T) {
	t.Parallel()
	members := single(t)
	for name, c := range map[string]struct {
		then func(*fixture, *etcdlock.Backend, driver.Lease)
		kept bool
	}{
		"repeated": {func(r *fixture, b *etcdlock.Backend, l driver.Lease) {
			r.Must(b.Detach(r.Ctx(), l.Key, l.Owner, time.Hour))
		}, true},
		"late renewal": {func(r *fixture, b *etcdlock.Backend, l driver.Lease) {
			b.Extend(r.Ctx(), []driver.Renewal{{Lease: l}})
		}, true},
		"another owner": {func(r *fixture, b *etcdlock.Backend, l driver.Lease) {
			req := waiting(l.Key, "other")
			if _, err := b.Acquire(r.Ctx(), req); !errors.Is(err, driver.ErrHeld) {
				r.Errorf("Acquire: %v, want ErrHeld", err)
			}
			r.withdraw(b, req)
		}, true},
		"released": {func(r *fixture, b *etcdlock.Backend, l driver.Lease) { r.Must(b.Release(r.Ctx(), l)) }, false},
		"forced": {func(r *fixture, b *etcdlock.Backend, l driver.Lease) {
			r.Must(errOf(r.backend(nil).ForceRelease(r.Ctx(), l.Key, 0)))
			if err := b.Detach(r.Ctx(), l.Key, l.Owner, time.Hour); !errors.Is(err, driver.ErrLost) {
				r.Errorf("Detach: %v, want ErrLost", err)
			}
		}, false},
	} {
		t.Run(name, func(t *testing.T) {
			r := newFixture(t, members)
			b := r.backend(nil)
			lease, err := b.Acquire(r.Ctx(), exclusive("k", time.Minute))
			r.Must(err)
			r.Must(b.Detach(r.Ctx(), lease.Key, lease.Owner, time.Hour))
			c.then(r, b, lease)
			r.Must(b.Close())
			info, err := r.backend(nil).Inspect(r.Ctx(), "k")
			r.Must(err)
			kept := len(info.Holders) > 0
			if kept != c.kept || kept && (info.Holders[0].TTL != time.Hour || info.Holders[0].Token != lease.Token) {
				t.Errorf("the key is %+v after the token %d; want it kept: %v", info, lease.Token, c.kept)
			}
		})
	}
}
