package etcdlock_test

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
)

func TestUnknownRecordBlocks(t *testing.T) {
	t.Parallel()
	shared, permit := waiting("k", "o"), waiting("k", "o")
	shared.Mode, permit.Limit = driver.Shared, 2
	for _, c := range []struct {
		name, value string
		req         driver.Request
	}{
		{"1/y/new", "2 1 n 1 1", waiting("k", "o")},
		{"1/y/new", "2 1 n 1 1", shared},
		{"1/x/new", "3 future", waiting("k", "o")},
		{"1/s/new", "3 future", shared},
		{"2/x/new", "3 future", permit},
		{"v3/new", "", permit},
	} {
		r := newFixture(t, single(t))
		r.Must(errOf(r.admin.Put(r.Ctx(), r.prefix+"k\x00"+c.name, c.value)))
		b := r.backend(nil)
		try := c.req
		try.Enqueue = false
		for _, err := range []error{
			errOf(b.Acquire(r.Ctx(), c.req)), errOf(b.Acquire(r.Ctx(), try)), errOf(b.Inspect(r.Ctx(), "k")),
			errOf(b.AcquireAll(r.Ctx(), []driver.Request{exclusive("j", time.Minute), exclusive("k", time.Minute)})),
		} {
			if !errors.Is(err, driver.ErrInvalid) || !strings.Contains(err.Error(), "upgrade dlm") {
				t.Errorf("%+v: %v, want an error that says to upgrade", c, err)
			}
		}
		if left := r.keys("k"); len(left) != 1 {
			t.Errorf("%+v: keys %q, want only the unknown record", c, left)
		}
	}
}

func TestDeletedWaiterIsNotGranted(t *testing.T) {
	t.Parallel()
	r := newFixture(t, ownSingle(t))
	a, b := r.backend(nil), r.backend(nil)
	next := r.listen(b)
	lease := r.Granted(a, exclusive("k", time.Minute))
	r.Refused(b, waiting("k", "deleted"))
	r.Refused(a, waiting("k", "successor"))
	r.delete(r.keys("k")[1])
	r.Must(a.Release(r.Ctx(), lease))
	r.Granted(a, waiting("k", "successor"))
	if e := next(); e.Kind != driver.EventWake {
		t.Errorf("event %+v, want EventWake", e)
	}
}

// Most of these locks are polled, in more reads than fit in one transaction.
func TestManyHoldersLearnOfDeletion(t *testing.T) {
	t.Parallel()
	r := newFixture(t, few(t))
	m := r.manager(nil, nil)
	var locks []*dlm.Lock
	for i := range 60 {
		locks = append(locks, r.Acquire(m, fmt.Sprint("k", i), time.Hour))
	}
	r.delete(r.keys("k59")[0])
	r.Lost(locks[59], dlm.ReasonGone)
	r.Held(locks[:59]...)
	r.Must(errOf(r.admin.Delete(r.Ctx(), r.prefix+"k", clientv3.WithPrefix())))
	for _, l := range locks {
		r.Lost(l, dlm.ReasonGone)
	}
}

func TestRemaining(t *testing.T) {
	versions(t, func(t *testing.T, start starter) {
		r := newFixture(t, start(t))
		b := r.backend(nil)
		const permits = 20 // each on its own lease
		for i := range permits {
			r.Granted(b, driver.Request{Key: "k", Owner: fmt.Sprint(i), TTL: dlm.MaxTTL - time.Duration(i)*24*time.Hour, Limit: permits})
		}
		info, err := b.Inspect(r.Ctx(), "k")
		r.Must(err)
		list, err := b.List(r.Ctx(), "", "", 0)
		r.Must(err)
		removed, err := b.ForceRelease(r.Ctx(), "k", 0)
		r.Must(err)
		for call, holders := range map[string][]driver.HolderInfo{"Inspect": info.Holders, "List": list[0].Holders, "ForceRelease": removed} {
			if len(holders) != permits || slices.ContainsFunc(holders, func(h driver.HolderInfo) bool { return (h.TTL - h.Remaining).Abs() > time.Hour }) {
				t.Errorf("%s: %+v, want Remaining near the TTL", call, holders)
			}
		}
	})
}
