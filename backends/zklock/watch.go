package zklock

import (
	"context"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
)

// Listen implements [driver.Notifier]. It sends EventUp after every reconnect.
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	b.mu.Lock()
	subscription := b.hub.Subscribe(manager)
	if b.sessions[0].connected {
		b.hub.Send(manager, driver.Event{Kind: driver.EventUp})
	}
	b.mu.Unlock()
	return subscription.Deliver(ctx, handle)
}

// watch is a session's data watch on one node, on the current connection. The
// server sends its event before any response that reflects the deletion.
type watch struct {
	key     string
	node    *node
	czxid   int64 // 0 until the server has set the watch
	waiters map[*ticket]struct{}
}

// watchNode watches a node and returns its czxid, or 0 if it does not exist. The
// waiter, which may be nil, is woken when the watch ends. A node that is already
// watched costs no request.
func (s *session) watchNode(key string, n *node, waiter *ticket) (int64, error) {
	path := s.b.path(key, n)
	s.b.mu.Lock()
	w := s.watches[path]
	if w == nil {
		w = &watch{key: key, node: n, waiters: make(map[*ticket]struct{})}
		s.watches[path] = w
	}
	if waiter != nil && waiter.state == stateWaiting {
		w.waiters[waiter] = struct{}{}
		waiter.watching = append(waiter.watching, w)
	}
	czxid := w.czxid
	s.b.mu.Unlock()
	if czxid != 0 {
		return czxid, nil
	}

	// ExistsW would leave a watch on a missing node.
	_, stat, _, err := s.conn.GetW(path)
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	if err != nil {
		s.endWatch(path)
		return 0, classify(ignoreNoNode(err), path)
	}
	w.czxid = stat.Czxid
	return w.czxid, nil
}

// endWatch forgets a watch and wakes its waiters. That is always safe: whoever
// needs the watch sets it again. The mutex is held.
func (s *session) endWatch(path string) {
	if w := s.watches[path]; w != nil {
		delete(s.watches, path)
		for t := range w.waiters {
			t.notified = true
			s.b.hub.Send(t.manager, events.Wake(t.key, t.owner))
		}
	}
}

// nodeDeleted handles a deletion event. The mutex is held.
func (s *session) nodeDeleted(path string) {
	w := s.watches[path]
	if w == nil {
		return
	}
	if k := s.keys[w.key]; k != nil {
		k.cacheDeleted(w.node)
	}
	if t := s.ticketOf(w.key, w.node); t != nil {
		t.reset(driver.ReasonGone)
	}
	s.endWatch(path)
}

// stopWaiting unregisters the ticket from its blockers. The mutex is held.
func (t *ticket) stopWaiting() {
	for _, w := range t.watching {
		delete(w.waiters, t)
	}
	t.watching = nil
}

// watched reports whether the ticket's own node is watched. The mutex is held.
func (t *ticket) watched() bool {
	w := t.s.watches[t.path]
	return w != nil && w.czxid == t.token
}

// verify watches the ticket's own node, and resets the ticket if it is gone.
func (t *ticket) verify() error {
	status := t.status()
	if status.node == nil {
		return nil
	}
	czxid, err := t.s.watchNode(t.key, status.node, nil)
	if err == nil && czxid != status.token {
		t.nodeMissing(status.node)
	}
	return err
}
