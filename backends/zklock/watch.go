package zklock

import (
	"errors"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/driver"
)

// watch is a watch at the server. It is never taken back: it goes when the node
// does, and there is one for each path at most. One that is not armed only tells
// what we know by ourselves.
type watch struct {
	key, name string

	armed   bool
	czxid   int64
	own     *record              // whose node it is, if it is held
	waiters map[*record]struct{} // who waits for its end
}

// departed handles the end of a node that we have removed, or not found. The
// mutex is held.
func (s *session) departed(key, name string) {
	if v := s.views[key]; v != nil {
		v.drop(name)
	}
	if c, ok := parseName(name); ok {
		// In the same step, so that nobody begins to wait for a node whose end has
		// been told already.
		if r := s.b.ours(s, key, &c); r != nil && r.leaving {
			r.clear()
		}
	}
	s.gone(s.b.path(key, name))
}

// gone handles the end of a node that was watched. The mutex is held.
//
// It may have been released, have gone with its session, or been deleted by hand,
// and may have waited only: that does not matter, as nothing but its end is
// concluded from it. Names are not used twice, so late news is true as well.
func (s *session) gone(path string) {
	w := s.watches[path]
	if w == nil {
		return
	}
	delete(s.watches, path)
	if v := s.views[w.key]; v != nil {
		v.drop(w.name)
	}
	s.b.wake(w)
	r := w.own
	if r == nil || r.s != s || r.name != w.name || r.leaving {
		return
	}
	if r.held {
		s.b.lose(r, driver.ReasonGone)
	} else {
		s.b.push(r.manager, driver.Event{Kind: driver.EventWake, Lease: driver.Lease{Key: r.key, Owner: r.owner}})
		r.clear()
	}
	s.b.forget(r)
}

// watchOf returns the watch of a node, which may not be armed. The mutex is held.
func (s *session) watchOf(key, name string) *watch {
	path := s.b.path(key, name)
	w := s.watches[path]
	if w == nil {
		w = &watch{key: key, name: name, waiters: make(map[*record]struct{})}
		s.watches[path] = w
	}
	return w
}

// watched says whether the end of a node of ours would be told. The mutex is held.
func (s *session) watched(r *record) bool {
	w := s.watches[s.b.path(r.key, r.name)]
	return r.watched && w != nil && w.armed
}

// add makes a record wait for the end of the node. The mutex is held.
func (w *watch) add(r *record) {
	w.waiters[r] = struct{}{}
	r.watching = append(r.watching, w)
}

// watchFor makes sure that somebody is told of the end of a node: its owner, or
// a waiter. It returns when the node was created, or 0 if it is gone.
func (s *session) watchFor(key, name string, own, waiter *record) (czxid int64, err error) {
	b := s.b
	path := b.path(key, name)
	b.mu.Lock()
	w := s.watchOf(key, name)
	if own != nil {
		w.own = own
	}
	if waiter != nil {
		w.add(waiter)
	}
	if w.armed {
		defer b.mu.Unlock()
		return w.czxid, nil
	}
	epoch := s.epoch
	b.mu.Unlock()
	// Other than a question whether the node exists, this leaves no watch if not.
	_, stat, _, err := s.conn.GetW(path)
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case errors.Is(err, zk.ErrNoNode):
		delete(w.waiters, waiter) // who need not be woken to hear it
		s.departed(key, name)
		return 0, nil
	case err != nil:
		return 0, classify(err, path)
	case s.watches[path] != w:
		return 0, nil // its end came with the answer
	}
	// Behind a new connection the client sets it again, but we do not know when.
	w.armed, w.czxid = epoch == s.epoch, stat.Czxid
	return w.czxid, nil
}
