package etcdlock

import (
	"fmt"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
)

// offlineListener returns a listener whose watch responses come from the test.
func offlineListener() *listener {
	b := &Backend{entries: map[id]*entry{}, listeners: map[string]*listener{}, opts: Options{Prefix: "dlm/"}, ended: true}
	l := newListener(b, "m", func(error) {})
	l.watch = func(string, string, func(*clientv3.WatchResponse)) func() { return func() {} }
	b.listeners["m"] = l
	return l
}

func freshSession(ttl time.Duration) *session {
	return &session{ttl: ttl, sent: time.Now(), entries: map[*entry]struct{}{}}
}

// addWaiter tracks the last ticket of a list.
func addWaiter(l *listener, list []ticket) *entry {
	own := list[len(list)-1]
	e := &entry{id: id{"k", fmt.Sprint(own.rev)}, manager: "m", name: own.name, rev: own.rev, ttl: time.Second}
	l.b.entries[e.id] = e
	l.b.attach(e, freshSession(time.Hour))
	l.b.trackWaiter(e, list, own.rev)
	return e
}

// queued returns a waiter behind the named tickets, with a confirmed watch. Create
// revisions are 10, 20 and so on.
func queued(limit int, ahead ...string) (*trackedLock, *entry) {
	var list []ticket
	for i, name := range append(ahead, "own") {
		list = append(list, ticket{name: name, limit: limit, rev: int64(10 + 10*i)})
	}
	e := addWaiter(offlineListener(), list)
	e.tracked.handle(watchCreated(e.rev))
	return e.tracked, e
}

func watchCreated(rev int64) *clientv3.WatchResponse {
	return &clientv3.WatchResponse{Created: true, Header: &pb.ResponseHeader{Revision: rev}}
}

func deletion(rev int64, names ...string) *clientv3.WatchResponse {
	r := &clientv3.WatchResponse{}
	for _, name := range names {
		r.Events = append(r.Events, &mvccpb.Event{Type: mvccpb.Event_DELETE, Kv: &mvccpb.KeyValue{Key: []byte(name), ModRevision: rev}})
	}
	return r
}

func wantEvents(t *testing.T, l *listener, want ...driver.EventKind) {
	t.Helper()
	if !slices.EqualFunc(l.events, want, func(e driver.Event, kind driver.EventKind) bool { return e.Kind == kind }) {
		t.Fatalf("events %+v, want kinds %v", l.events, want)
	}
	l.events = nil
}

func TestEventsAreVerified(t *testing.T) {
	put := deletion(60, "b")
	put.Events[0].Type = mvccpb.Event_PUT
	for name, r := range map[string]*clientv3.WatchResponse{
		"another key":                     deletion(60, "other"),
		"earlier ticket of the same name": deletion(15, "b"),
		"repeated":                        deletion(50, "a"),
		"put":                             put,
	} {
		t.Run(name, func(t *testing.T) {
			lock, _ := queued(2, "a", "b", "c")
			lock.handle(deletion(50, "a"))
			lock.handle(r)
			wantEvents(t, lock.l)
			lock.handle(deletion(70, "b"))
			wantEvents(t, lock.l, driver.EventGrant)
		})
	}
}

func TestWaiterDeletedWithHolder(t *testing.T) {
	lock, _ := queued(1, "a")
	lock.handle(deletion(50, "a", "own"))
	wantEvents(t, lock.l, driver.EventWake)
}

func TestMovedTicketIsGone(t *testing.T) {
	lock, e := queued(1, "a")
	if lock.l.b.written(move{e: e, name: e.name, rev: e.rev}, nil) {
		t.Fatal("a deleted ticket is reported to exist")
	}
	lock.handle(deletion(60, "a"))
	wantEvents(t, lock.l, driver.EventLost, driver.EventWake)
}

// A response that an event has overtaken is read again.
func TestEventOvertakesResponse(t *testing.T) {
	lock, e := queued(1, "a")
	list := slices.Clone(lock.tickets)
	for i, name := range []string{"a", "own"} {
		lock.handle(deletion(int64(60+i), name))
		a := &acquisition{b: lock.l.b, e: e}
		if _, again, err := a.decide(list, 20); !again || err != nil {
			t.Errorf("after the deletion of %q: again = %v, err = %v", name, again, err)
		}
	}
	wantEvents(t, lock.l, driver.EventGrant, driver.EventLost, driver.EventWake)
}

// A ticket that may be on either of two leases gets the shorter one's TTL.
func TestGrantOnEitherLease(t *testing.T) {
	for ttl, want := range map[time.Duration]driver.EventKind{time.Minute: driver.EventGrant, time.Millisecond: driver.EventWake} {
		lock, e := queued(1, "a")
		lock.l.b.mayBelong(e, freshSession(ttl))
		lock.handle(deletion(60, "a"))
		events := lock.l.events
		wantEvents(t, lock.l, want)
		if got := events[0].Lease.TTL; want == driver.EventGrant && got != ttl {
			t.Errorf("TTL = %v, want %v", got, ttl)
		}
	}
}

func TestDeletionsAreBounded(t *testing.T) {
	lock, _ := queued(1, "a")
	for i := range int64(maxDeletions + 1) {
		lock.handle(deletion(100+i, fmt.Sprint(i)))
	}
	if len(lock.deletions) > maxDeletions || len(lock.l.reloads) != 1 {
		t.Errorf("%d deletions kept, %d reloads requested", len(lock.deletions), len(lock.l.reloads))
	}
}

func TestPollRepairsLostEvent(t *testing.T) {
	lock, e := queued(1, "a", "b")
	lock.l.b.trackWaiter(e, lock.tickets[1:], 50)
	if len(lock.l.reloads) != 1 {
		t.Error("no reload requested")
	}
}

func TestUnusedWatchIsCanceled(t *testing.T) {
	lock, e := queued(1, "a")
	canceled := false
	lock.cancel = func() { canceled = true }
	e.untrack()
	if lock.l.sweep(time.Now().Add(2 * linger)); !canceled || len(lock.l.locks) > 0 {
		t.Errorf("canceled = %v, %d locks tracked", canceled, len(lock.l.locks))
	}
}

func TestRevisionFalls(t *testing.T) {
	lock, e := queued(1, "a")
	b := lock.l.b
	b.removed = 15
	if b.observeRevision(time.Now(), 20, 3); e.tracked != nil || len(b.listeners) > 0 || b.removed != 3 {
		t.Errorf("state survived: tracked = %v, %d listeners, removed = %d", e.tracked, len(b.listeners), b.removed)
	}
	next := newListener(b, "m", nil)
	next.start()
	wantEvents(t, next, driver.EventUp, driver.EventLost)
}

// Locks that were waited for do not keep their watches while they are held.
func TestHeldLocksAreBounded(t *testing.T) {
	l, watches := offlineListener(), 0
	l.watch = func(string, string, func(*clientv3.WatchResponse)) func() {
		watches++
		return func() { watches-- }
	}
	for i := range 2 * maxTracked {
		l.track(&entry{id: id{key: fmt.Sprint(i)}, rev: 1, granted: true}).startWatch()
	}
	if l.sweep(time.Now().Add(2 * linger)); watches != maxWatched || len(l.locks) != maxTracked {
		t.Errorf("%d watches, %d locks tracked", watches, len(l.locks))
	}
}
