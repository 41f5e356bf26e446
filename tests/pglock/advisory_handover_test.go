package pglock_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// A release grants the key to a waiter of the same session, but only at the head of the queue.
func TestAdvisoryHandOver(t *testing.T) {
	t.Parallel()
	r := newFixture(t, nil)
	a, b := r.advisory(r.pool(""), nil), r.advisory(r.pool(""), nil)
	received := r.hears(a)
	writer := func(owner string) driver.Request { return request(owner, driver.Exclusive) }
	first := r.Granted(a, writer("first"))
	queued := r.Refused(a, writer("local"))
	r.Refused(b, writer("remote"))
	r.Refused(a, writer("last"))
	r.Refused(a, writer("leaves"))

	r.Must(a.Release(t.Context(), first))
	var e driver.Event
	select {
	case e = <-received:
	case <-r.Ctx().Done():
	}
	if e.Kind != driver.EventGrant || e.Ticket != queued.Ticket || e.Lease.Owner != "local" || e.Lease.Token <= first.Token {
		t.Fatalf("got %+v, want the grant of ticket %d", e, queued.Ticket)
	}
	if lasts := e.Lease.TTL*99/100 - e.Lease.Age; lasts > 30*time.Second {
		t.Errorf("the grant lasts %v, longer than the session timeout", lasts)
	}
	if held := r.Refused(b, writer("remote")); held.Token != e.Lease.Token || held.Position != 1 {
		t.Errorf("got %+v, want the first place behind token %d", held, e.Lease.Token)
	}

	r.Must(a.Release(t.Context(), e.Lease))
	r.Refused(a, writer("last"))
	r.Must(b.Release(t.Context(), r.Granted(b, writer("remote"))))
	r.Must(a.Release(t.Context(), r.Granted(a, writer("last"))))
	r.Must(a.Release(t.Context(), driver.Lease{Key: "k", Owner: "leaves"}))
	r.unlocked(2)
}
