package etcdlock

import (
	"context"
	"fmt"
	"sync"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	// probeAfter is how long the watch stream may be idle before it is probed.
	probeAfter = 3 * time.Second
	// watchTimeout is how long it may be silent before Listen fails, while responses are fast.
	watchTimeout = 2 * probeAfter
	tickInterval = 200 * time.Millisecond
)

// listener is the state of one Listen call. It is guarded by Backend.mu.
type listener struct {
	b       *Backend
	conn    *connection
	manager string
	watch   watchFunc
	notify  func(driver.Event)      // queues an event for the manager
	fail    context.CancelCauseFunc // ends Listen
	tasks   sync.WaitGroup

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
		haveReload: make(chan struct{}, 1),
		locks:      make(map[string]*trackedLock), reloads: make(map[*trackedLock]struct{}), sessions: make(map[*session]func()),
	}
}

// Listen implements [driver.Notifier].
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	if err := b.ready(ctx); err != nil {
		return err
	}
	err := b.listen(ctx, manager, handle)
	switch {
	case b.tasks.Stopped():
		return driver.ErrClosed
	case ctx.Err() != nil:
		return ctx.Err()
	case b.transport.clientClosed():
		return b.ready(ctx)
	}
	return b.diagnose(b.classifyFirst(ctx, err))
}

func (b *Backend) listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	watchCtx, fail := context.WithCancelCause(clientv3.WithRequireLeader(ctx))
	defer context.AfterFunc(b.tasks.Context(), func() { fail(driver.ErrClosed) })()
	conn := b.transport.current()
	defer context.AfterFunc(conn.inUse, func() { fail(errReplaced) })()
	stream := &singleStream{client: stub{conn: conn}, fail: fail}
	watcher := clientv3.NewWatchFromWatchClient(stream, b.client)

	var hub events.Hub // one per call, because each has its own stream and fails alone
	subscription := hub.Subscribe(manager)
	l := newListener(b, manager, fail)
	l.conn, l.watch, l.notify = conn, l.watchWith(watchCtx, watcher), func(e driver.Event) { hub.Send(manager, e) }
	defer l.tasks.Wait()
	defer fail(context.Canceled)
	l.tasks.Go(func() { l.reloadLoop(watchCtx) })
	l.tasks.Go(func() {
		l.run(watchCtx)
		_ = watcher.Close() // the cause of the context is the error to report
		hub.Fail(context.Cause(watchCtx))
	})
	return subscription.Deliver(ctx, handle)
}

// unusedKey returns a key that nobody writes and that no other backend watches.
func (l *listener) unusedKey(purpose string) string {
	return l.b.opts.Prefix + sessionSection + l.b.name + "/" + purpose
}

// run opens the stream and does the periodic work until ctx ends.
func (l *listener) run(ctx context.Context) {
	l.b.mu.Lock()
	// This watch is never canceled: the watcher closes a stream that has none.
	l.watch(l.unusedKey("up"), "", func(r *clientv3.WatchResponse) {
		if r.Created {
			l.start()
		}
	})
	l.b.mu.Unlock()
	for task.Sleep(ctx, tickInterval) == nil {
		l.tick(time.Now())
	}
	l.b.mu.Lock()
	defer l.b.mu.Unlock()
	l.stop(context.Canceled)
}

func (l *listener) tick(now time.Time) {
	l.b.mu.Lock()
	defer l.b.mu.Unlock()
	l.trackGrants(now)
	l.sweep(now)
	l.probe(now)
	for s, cancel := range l.sessions {
		if s.Ended() {
			cancel()
			delete(l.sessions, s)
		}
	}
}

// start registers the listener. Waiters join when EventUp makes them call Acquire
// again. The mutex is held.
func (l *listener) start() {
	b := l.b
	b.listeners[l.manager] = l
	l.notify(driver.Event{Kind: driver.EventUp})
	for _, e := range b.missed.Take(l.manager) {
		l.notify(e)
	}
	for s := range b.sessions.All() {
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
	l.newGrants = nil
}

// notifyLoss reports a loss, now or when the manager next listens: the outage that
// ends a lease often breaks the watch stream too. The mutex is held.
func (b *Backend) notifyLoss(manager string, e driver.Event) {
	if l := b.listeners[manager]; l != nil {
		l.notify(e)
	} else if manager != "" {
		b.missed.Add(manager, e)
	}
}

// probe tests an idle stream by creating a watch; the gRPC proxy does not support
// progress requests. The mutex is held.
func (l *listener) probe(now time.Time) {
	timeout := l.b.slowTimeout(watchTimeout)
	switch idle := now.Sub(l.lastResponse); {
	case idle > timeout:
		l.fail(&driver.UnreachableError{Err: fmt.Errorf("no response on the watch stream for %v", timeout.Round(time.Second))})
	case idle > probeAfter && l.cancelProbe == nil:
		l.cancelProbe = l.watch(l.unusedKey("probe"), "", func(*clientv3.WatchResponse) {
			l.cancelProbe()
			l.cancelProbe = nil
		})
	case idle > probeAfter+l.b.transport.patience():
		l.conn.suspect()
	}
}

// watchSession ends a session when its guard key is deleted. The mutex is held.
func (l *listener) watchSession(s *session) {
	l.sessions[s] = l.watch(s.GuardKey, "", func(r *clientv3.WatchResponse) {
		for _, event := range r.Events {
			if event.Type == clientv3.EventTypeDelete && string(event.Kv.Key) == s.GuardKey {
				l.b.sessions.End(s)
			}
		}
	})
}
