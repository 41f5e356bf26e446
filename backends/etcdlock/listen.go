package etcdlock

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
)

const (
	// probeAfter is how long the watch stream may be idle before it is probed.
	probeAfter = 3 * time.Second
	// watchTimeout is how long it may be silent before Listen fails.
	watchTimeout = 2 * probeAfter
	tickInterval = 200 * time.Millisecond
)

// listener is the state of one Listen call. It is guarded by Backend.mu.
type listener struct {
	b       *Backend
	manager string
	watch   watchFunc
	fail    context.CancelCauseFunc // ends Listen
	tasks   sync.WaitGroup

	events     []driver.Event
	haveEvents chan struct{}

	locks      map[string]*trackedLock // by lock key
	reloads    map[*trackedLock]struct{}
	haveReload chan struct{}
	newGrants  []newGrant // not tracked yet, oldest first
	sessions   map[*session]func()

	lastResponse, lastPoll time.Time
	cancelProbe            func() // nil unless a probe is in flight
}

func newListener(b *Backend, manager string, fail context.CancelCauseFunc) *listener {
	return &listener{
		b: b, manager: manager, fail: fail, lastResponse: time.Now(),
		haveEvents: make(chan struct{}, 1), haveReload: make(chan struct{}, 1),
		locks: make(map[string]*trackedLock), reloads: make(map[*trackedLock]struct{}), sessions: make(map[*session]func()),
	}
}

// Listen implements [driver.Notifier].
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	if err := b.enter(ctx); err != nil {
		return err
	}
	err := b.listen(ctx, manager, handle)
	switch {
	case b.ctx.Err() != nil:
		return driver.ErrClosed
	case ctx.Err() != nil:
		return ctx.Err()
	}
	return b.diagnose(classify(ctx, err, b.opts.Prefix))
}

func (b *Backend) listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	ctx, fail := context.WithCancelCause(clientv3.WithRequireLeader(ctx))
	defer context.AfterFunc(b.ctx, func() { fail(driver.ErrClosed) })()
	stream := &singleStream{client: pb.NewWatchClient(b.client.ActiveConnection()), fail: fail}
	watcher := clientv3.NewWatchFromWatchClient(stream, b.client)
	l := newListener(b, manager, fail)
	l.watch = l.watchWith(ctx, watcher)
	defer func() {
		b.mu.Lock()
		l.stop(context.Canceled)
		b.mu.Unlock()
		_ = watcher.Close() // the cause of ctx is the error to report
		l.tasks.Wait()
	}()
	// This watch is never canceled: the watcher closes a stream that has none.
	b.mu.Lock()
	l.watch(l.unusedKey("up"), "", func(r *clientv3.WatchResponse) {
		if r.Created {
			l.start()
		}
	})
	b.mu.Unlock()
	l.tasks.Go(func() { l.reloadLoop(ctx) })
	return l.deliver(ctx, handle)
}

// unusedKey returns a key that nobody writes and that no other backend watches.
func (l *listener) unusedKey(purpose string) string {
	return l.b.opts.Prefix + sessionSection + l.b.name + "/" + purpose
}

// deliver passes events to the manager and runs the periodic work.
func (l *listener) deliver(ctx context.Context, handle func(driver.Event)) error {
	ticker := time.NewTicker(tickInterval)
	defer ticker.Stop()
	for {
		select {
		case <-ctx.Done():
			return context.Cause(ctx)
		case now := <-ticker.C:
			l.b.mu.Lock()
			l.trackGrants(now)
			l.sweep(now)
			l.probe(now)
			l.b.mu.Unlock()
		case <-l.haveEvents:
			l.b.mu.Lock()
			events := l.events
			l.events = nil
			l.b.mu.Unlock()
			for _, e := range events {
				handle(e)
			}
		}
	}
}

// start registers the listener. Waiters join when EventUp makes them call Acquire
// again. The mutex is held.
func (l *listener) start() {
	b := l.b
	b.listeners[l.manager] = l
	l.notify(driver.Event{Kind: driver.EventUp})
	l.events = append(l.events, b.missed[l.manager]...)
	delete(b.missed, l.manager)
	for _, s := range b.byLease {
		l.watchSession(s)
	}
	for _, e := range b.entries {
		if e.manager == l.manager && e.granted {
			b.trackLater(e)
		}
	}
}

// stop ends Listen and detaches all entries. The mutex is held.
func (l *listener) stop(cause error) {
	l.fail(cause)
	if l.b.listeners[l.manager] == l {
		delete(l.b.listeners, l.manager)
	}
	for _, t := range l.locks {
		t.discard()
	}
	for _, e := range l.events {
		if e.Kind == driver.EventLost {
			l.b.notifyLoss(l.manager, e)
		}
	}
	l.newGrants, l.events = nil, nil
}

// maxMissed bounds the losses kept for a manager. Renewals report any others.
const maxMissed = 10_000

// notifyLoss reports a loss, now or when the manager next listens: the outage that
// ends a lease often breaks the watch stream too. The mutex is held.
func (b *Backend) notifyLoss(manager string, e driver.Event) {
	if l := b.listeners[manager]; l != nil {
		l.notify(e)
		return
	}
	if b.missed == nil {
		b.missed = make(map[string][]driver.Event)
	}
	if manager != "" && len(b.missed[manager]) < maxMissed {
		b.missed[manager] = append(b.missed[manager], e)
	}
}

// notify queues an event for the manager. The mutex is held.
func (l *listener) notify(e driver.Event) {
	l.events = append(l.events, e)
	signal(l.haveEvents)
}

func signal(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}

// probe tests an idle stream by creating a watch; the gRPC proxy does not support
// progress requests. The mutex is held.
func (l *listener) probe(now time.Time) {
	switch idle := now.Sub(l.lastResponse); {
	case idle > watchTimeout:
		l.fail(&driver.UnreachableError{Err: fmt.Errorf("no response on the watch stream for %v", watchTimeout)})
	case idle > probeAfter && l.cancelProbe == nil:
		l.cancelProbe = l.watch(l.unusedKey("probe"), "", func(*clientv3.WatchResponse) {
			l.cancelProbe()
			l.cancelProbe = nil
		})
	}
}

// watchSession ends a session when its key is deleted. The mutex is held.
func (l *listener) watchSession(s *session) {
	l.sessions[s] = l.watch(s.name, "", func(r *clientv3.WatchResponse) {
		for _, event := range r.Events {
			if event.Type == clientv3.EventTypeDelete && string(event.Kv.Key) == s.name {
				l.b.end(s)
			}
		}
	})
}

// unwatchSession cancels the watch of a session. The mutex is held.
func (l *listener) unwatchSession(s *session) {
	if cancel := l.sessions[s]; cancel != nil {
		cancel()
		delete(l.sessions, s)
	}
}

var errRevisionFell = errors.New("the cluster's revision went backwards, so it has lost data; fencing tokens may repeat")

// observeRevision records the revision of a linearizable response. If it is below
// the one known when the request was sent, the cluster was restored or replaced, and
// state that compares revisions is discarded.
func (b *Backend) observeRevision(sent time.Time, before, rev int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if rev >= before {
		b.revision = max(b.revision, rev)
		return
	}
	b.revision, b.removed = rev, min(b.removed, rev)
	for _, e := range b.entries {
		if rev < e.rev && e.created.Before(sent) {
			b.lose(e, driver.ReasonGone)
		}
	}
	for _, l := range b.listeners {
		l.stop(errRevisionFell)
	}
}
