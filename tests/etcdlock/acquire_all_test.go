package etcdlock_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

func several(n int, ttl ...time.Duration) []driver.Request {
	var reqs []driver.Request
	for i := range n {
		reqs = append(reqs, exclusive(fmt.Sprint("k", i), ttl[i%len(ttl)]))
	}
	return reqs
}

// few is a server that allows 16 operations in a transaction.
var few = own(1, servers.EtcdConfig{Args: []string{"--max-txn-ops", "16"}})

// As many keys as fit in a transaction are taken in one entry of the log; more are
// refused, and nothing is left.
func TestSeveralKeysFit(t *testing.T) {
	t.Parallel()
	for _, c := range []struct {
		name      string
		start     func(testing.TB) []*servers.Etcd
		fit, more int
	}{
		{"new", ownSingle, 118, 119},
		{"old", ownOld, 118, 119},
		{"fewer allowed", few, 14, 15},
	} {
		t.Run(c.name, func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, c.start(t))
			b := r.backend(nil)
			ttls := []time.Duration{20 * time.Second, 30 * time.Second}
			for range 2 { // there are leases when it is asked again
				if _, err := b.AcquireAll(r.Ctx(), several(c.more, ttls...)); !errors.Is(err, errors.ErrUnsupported) {
					t.Errorf("%d keys: %v, want ErrUnsupported", c.more, err)
				}
			}
			if left := r.keys("k0"); len(left) > 0 {
				t.Errorf("left behind: %q", left)
			}
			applied := func() float64 { return r.members[0].Metric("etcd_server_proposals_applied_total") }
			before := applied()
			leases, err := b.AcquireAll(r.Ctx(), several(c.fit, ttls...))
			if err != nil {
				t.Fatal(err)
			}
			if n := applied() - before; n > 3 { // renewals are entries, too
				t.Errorf("%d keys took %.0f entries", c.fit, n)
			}
			for _, l := range leases {
				if err := b.Release(r.Ctx(), l); err != nil {
					t.Error(err)
				}
			}
		})
	}
}

// A lease that has ended takes none of the keys along, and leaves none.
func TestSeveralKeysOnEndedLease(t *testing.T) {
	versions(t, func(t *testing.T, start func(testing.TB) []*servers.Etcd) {
		r := newFixture(t, start(t))
		b := r.backend(nil)
		reqs := several(4, 20*time.Second, 30*time.Second)
		for i := range 4 {
			leases, err := b.AcquireAll(r.Ctx(), reqs)
			if err != nil {
				t.Fatal(err)
			}
			lease := r.lease(r.keys(reqs[i].Key)[0])
			for _, l := range leases {
				if err := b.Release(r.Ctx(), l); err != nil {
					t.Error(err)
				}
			}
			if _, err := r.admin.Revoke(r.Ctx(), lease); err != nil {
				t.Fatal(err)
			}
		}
	})
}

// Several keys that were asked for in vain and withdrawn are not granted later.
func TestSeveralKeysLate(t *testing.T) {
	t.Parallel()
	r := newFixture(t, stableThree(t))
	cut := rig.NewNetwork(t)
	b := r.backend(cut)
	r.Granted(b, exclusive("warm", time.Hour))
	reqs := several(3, time.Hour)
	for i := range longtest.Pick(3, 12) {
		cut.Apply(func(p *servers.Proxy) { p.Hold(servers.Up) })
		ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
		_, err := b.AcquireAll(ctx, reqs)
		cancel()
		// The backend may give the silent connection up before the call times out.
		replaced := errors.As(err, new(*driver.UnreachableError)) && strings.Contains(err.Error(), "was replaced")
		if !errors.Is(err, context.DeadlineExceeded) && !replaced {
			t.Fatalf("%v, want a timeout or a replaced connection", err)
		}
		// The request is on its way to one of the members, which may be the one that goes on last.
		for n := range 3 {
			p, err := cut.Proxy(r.members[(i+n)%3].Addr())
			if err != nil {
				t.Fatal(err)
			}
			if n == 2 {
				for _, req := range reqs {
					r.withdraw(b, req)
				}
			}
			p.Resume()
		}
	}
	for end := time.Now().Add(500 * time.Millisecond); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		for _, req := range reqs {
			if left := r.keys(req.Key); len(left) != 0 {
				t.Fatalf("came late: %q", left)
			}
		}
	}
}

// More locks than fit in a transaction are renewed, and moved to another lease.
func TestRenewalsFit(t *testing.T) {
	t.Parallel()
	r := newFixture(t, few(t))
	b := r.backend(nil)
	var batch []driver.Renewal
	for _, req := range several(40, 20*time.Second) {
		lease, err := b.Acquire(r.Ctx(), req)
		if err != nil {
			t.Fatal(err)
		}
		batch = append(batch, driver.Renewal{Lease: lease})
	}
	for _, ttl := range []time.Duration{20 * time.Second, time.Hour} {
		for i := range batch {
			batch[i].Lease.TTL = ttl
		}
		b.Extend(r.Ctx(), batch)
		for _, one := range batch {
			if one.Err != nil || one.Lease.TTL < ttl {
				t.Fatalf("%v: %+v", ttl, one)
			}
		}
	}
}

// If it is not known of one key whether it was taken, it is not known of the call: it would
// not be withdrawn otherwise.
func TestSeveralKeysWithLastSpace(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	var full, looked atomic.Bool
	b := r.backend(nil, intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
		switch {
		case creates(call):
			_ = send(ctx)
			full.Store(true)
			return rpctypes.ErrGRPCNoSpace // as of the request that takes the last of it
		case full.Load() && strings.Contains(call, "KV/Range") && looked.CompareAndSwap(false, true):
			return errNoAnswer
		}
		return send(ctx)
	}))
	reqs := several(3, 20*time.Second)
	if _, err := b.AcquireAll(r.Ctx(), reqs); err == nil || errors.Is(err, driver.ErrNotApplied) {
		t.Errorf("%v, want an unknown outcome", err)
	}
	for _, req := range reqs {
		if err := b.Release(r.Ctx(), driver.Lease{Key: req.Key, Owner: req.Owner}); err != nil {
			t.Error(err)
		}
		r.Until("nothing is left", func() bool { return len(r.keys(req.Key)) == 0 })
	}
}
