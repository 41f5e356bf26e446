package etcdlock_test

import (
	"context"
	"fmt"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// A lease with a longer TTL can have less time left than the holder was promised.
func TestMoveNeverShortensGrant(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	b := r.backend(nil, blockKeepAlive)
	const short, long = 50 * time.Second, 51 * time.Second
	r.Until("the longer lease has aged", func() bool { return r.Granted(b, exclusive("other", long)).Age > long-short })
	lease := r.Granted(b, exclusive("k", short))
	before := r.lease(r.keys("k")[0])
	ctx, cancel := context.WithTimeout(t.Context(), time.Second)
	defer cancel()
	lease.TTL = long
	b.Extend(ctx, []driver.Renewal{{Lease: lease}})
	if r.lease(r.keys("k")[0]) != before {
		t.Error("the ticket moved to a lease that expires sooner")
	}
}

func TestMoveToRevokedLease(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	b := r.backend(nil)
	lease := r.Granted(b, exclusive("k", time.Minute))
	r.Granted(b, exclusive("other", time.Hour))
	r.Must(errOf(r.admin.Revoke(r.Ctx(), r.lease(r.keys("other")[0]))))
	if got, err := r.extend(b, lease, time.Hour); err != nil || got.TTL != time.Hour {
		t.Errorf("Extend = %+v, %v, want an hour on a new lease", got, err)
	}
}

// A ticket can outlive its session for a moment. The manager has been told of its
// loss, and would drop a later grant with the same token.
func TestLostTicketIsNotRevived(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	b := r.backend(nil, intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
		if strings.Contains(call, "LeaseRevoke") {
			return errNoAnswer
		}
		return send(ctx)
	}))
	req := exclusive("k", time.Hour)
	lost := r.Granted(b, req)
	r.delete(fmt.Sprintf("%s\x00s/%x", r.prefix, int64(r.lease(r.keys("k")[0]))))
	r.Granted(b, exclusive("other", req.TTL)) // finds the guard key gone
	r.Until("the lock is granted again", func() bool {
		lease, err := b.Acquire(r.Ctx(), req)
		if lease.Token == lost.Token {
			t.Error("the lost ticket was granted")
		}
		return err == nil
	})
}
