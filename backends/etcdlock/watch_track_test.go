package etcdlock

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/sessionpool"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

// offline is a listener without a server. Its watch responses come from the test.
type offline struct {
	*listener
	t      *testing.T
	events []driver.Event
}

func offlineListener(t *testing.T) *offline {
	b := newBackend(new(clientv3.Client), Options{Prefix: "dlm/"})
	b.sessions = sessionpool.New(sessionpool.Config[leaseState, *entry]{
		Mutex: &b.mu, Tasks: b.tasks,
		Create: func(_ context.Context, ttl time.Duration) (sessionInfo, error) {
			return sessionInfo{ID: ttl.String(), TTL: ttl, Created: time.Now()}, nil
		},
		Renew:   func(context.Context, *session) (time.Time, error) { return time.Now(), nil },
		Destroy: func(context.Context, string) {},
		Started: func(*session) {},
	})
	t.Cleanup(func() { _ = b.Close() })
	l := &offline{listener: newListener(b, "m", func(error) {}), t: t}
	l.watch = func(string, string, func(*clientv3.WatchResponse)) func() { return func() {} }
	l.notify = func(e driver.Event) { l.events = append(l.events, e) }
	b.listeners["m"] = l.listener
	return l
}

func (l *offline) session(ttl time.Duration) *session {
	s, err := l.b.sessions.Get(l.t.Context(), ttl)
	if err != nil {
		l.t.Fatal(err)
	}
	return s
}

// addWaiter tracks the last ticket of a list.
func addWaiter(l *offline, list []ticket) *entry {
	own := list[len(list)-1]
	e := l.b.add(&entry{entryID: entryID{"k", fmt.Sprint(own.rev)}, manager: "m", name: own.name, slot: noSlot, rev: own.rev, ttl: 2 * time.Hour})
	e.lease.Attach(l.session(4 * time.Hour))
	l.b.trackWaiter(e, list, own.rev)
	return e
}

// queued returns a waiter behind the named tickets, with a confirmed watch. Create
// revisions are 10, 20 and so on.
func queued(t *testing.T, limit int, ahead ...string) (*offline, *trackedLock, *entry) {
	var list []ticket
	for i, name := range append(ahead, "own") {
		list = append(list, ticket{name: name, Kind: tickets.Kind{Limit: limit}, rev: int64(10 + 10*i)})
	}
	l := offlineListener(t)
	e := addWaiter(l, list)
	e.tracked.handle(watchCreated(e.rev))
	return l, e.tracked, e
}

func watchCreated(rev int64) *clientv3.WatchResponse {
	r := &clientv3.WatchResponse{Created: true}
	_ = json.Unmarshal([]byte(`{"Header": {}}`), r) // a pointer in client 3.7, and a struct in 3.6
	r.Header.Revision = rev
	return r
}

func deletion(rev int64, names ...string) *clientv3.WatchResponse {
	r := &clientv3.WatchResponse{}
	for _, name := range names {
		r.Events = append(r.Events, &clientv3.Event{Type: clientv3.EventTypeDelete, Kv: &mvccpb.KeyValue{Key: []byte(name), ModRevision: rev}})
	}
	return r
}

func wantEvents(t *testing.T, l *offline, want ...driver.EventKind) {
	t.Helper()
	if !slices.EqualFunc(l.events, want, func(e driver.Event, kind driver.EventKind) bool { return e.Kind == kind }) {
		t.Fatalf("events %+v, want kinds %v", l.events, want)
	}
	l.events = nil
}

func TestEventsAreVerified(t *testing.T) {
	put := deletion(60, "b")
	put.Events[0].Type = clientv3.EventTypePut
	for name, r := range map[string]*clientv3.WatchResponse{
		"another key":                     deletion(60, "other"),
		"earlier ticket of the same name": deletion(15, "b"),
		"repeated":                        deletion(50, "a"),
		"put":                             put,
	} {
		t.Run(name, func(t *testing.T) {
			l, lock, _ := queued(t, 2, "a", "b", "c")
			lock.handle(deletion(50, "a"))
			lock.handle(r)
			wantEvents(t, l)
			lock.handle(deletion(70, "b"))
			wantEvents(t, l, driver.EventGrant)
		})
	}
}

func TestWaiterDeletedWithHolder(t *testing.T) {
	l, lock, _ := queued(t, 1, "a")
	lock.handle(deletion(50, "a", "own"))
	wantEvents(t, l, driver.EventWake)
}

func TestMovedTicketIsGone(t *testing.T) {
	l, lock, e := queued(t, 1, "a")
	if err := l.b.finishMove(e, nil, result{responses: []*pb.ResponseOp{{}}}, nil); err != nil || !e.dropped {
		t.Fatal("a deleted ticket is reported to exist")
	}
	lock.handle(deletion(60, "a"))
	wantEvents(t, l, driver.EventLost, driver.EventWake)
}

// A response that an event has overtaken is read again.
func TestEventOvertakesResponse(t *testing.T) {
	l, lock, e := queued(t, 1, "a")
	list := slices.Clone(lock.tickets)
	for i, name := range []string{"a", "own"} {
		lock.handle(deletion(int64(60+i), name))
		a := &acquisition{b: l.b, e: e}
		if err := a.decide(t.Context(), list, 20); !errors.Is(err, errConflict) {
			t.Errorf("after the deletion of %q: %v, want another attempt", name, err)
		}
	}
	wantEvents(t, l, driver.EventGrant, driver.EventLost, driver.EventWake)
}

// A ticket that may be on either of two leases gets the shorter one's TTL.
func TestGrantOnEitherLease(t *testing.T) {
	for ttl, want := range map[time.Duration]driver.EventKind{3 * time.Hour: driver.EventGrant, time.Hour: driver.EventWake} {
		l, lock, e := queued(t, 1, "a")
		e.lease.MayMoveTo(l.session(ttl))
		lock.handle(deletion(60, "a"))
		events := l.events
		wantEvents(t, l, want)
		if got := events[0].Lease.TTL; want == driver.EventGrant && got != ttl {
			t.Errorf("TTL = %v, want %v", got, ttl)
		}
	}
}

func TestDeletionsAreBounded(t *testing.T) {
	l, lock, _ := queued(t, 1, "a")
	for i := range int64(maxDeletions + 1) {
		lock.handle(deletion(100+i, fmt.Sprint(i)))
	}
	if len(lock.deletions) > maxDeletions || len(l.reloads) != 1 {
		t.Errorf("%d deletions kept, %d reloads requested", len(lock.deletions), len(l.reloads))
	}
}

func TestPollRepairsLostEvent(t *testing.T) {
	l, lock, e := queued(t, 1, "a", "b")
	l.b.trackWaiter(e, lock.tickets[1:], 50)
	if len(l.reloads) != 1 {
		t.Error("no reload requested")
	}
}

func TestUnusedWatchIsCanceled(t *testing.T) {
	l, lock, e := queued(t, 1, "a")
	canceled := false
	lock.cancel = func() { canceled = true }
	e.untrack()
	if l.sweep(time.Now().Add(2 * linger)); !canceled || len(l.locks) > 0 {
		t.Errorf("canceled = %v, %d locks tracked", canceled, len(l.locks))
	}
}

func TestRevisionFalls(t *testing.T) {
	l, _, e := queued(t, 1, "a")
	b := l.b
	b.purgedAt = 15
	if b.observeRevision(time.Now(), 20, 3); e.tracked != nil || len(b.listeners) > 0 || b.purgedAt != 3 {
		t.Errorf("state survived: tracked = %v, %d listeners, purgedAt = %d", e.tracked, len(b.listeners), b.purgedAt)
	}
	l.start()
	wantEvents(t, l, driver.EventUp, driver.EventLost)
}

// Locks that were waited for do not keep their watches while they are held.
func TestHeldLocksAreBounded(t *testing.T) {
	l, watches := offlineListener(t), 0
	l.watch = func(string, string, func(*clientv3.WatchResponse)) func() {
		watches++
		return func() { watches-- }
	}
	for i := range 2 * maxTracked {
		l.track(&entry{entryID: entryID{key: fmt.Sprint(i)}, rev: 1, granted: true}).startWatch()
	}
	if l.sweep(time.Now().Add(2 * linger)); watches != maxWatched || len(l.locks) != maxTracked {
		t.Errorf("%d watches, %d locks tracked", watches, len(l.locks))
	}
}
