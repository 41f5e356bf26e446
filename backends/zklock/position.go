package zklock

import (
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// known finds out what is known of the owner's place: that it holds the key; or
// else the list, if that is up to date enough to wait by it.
//
// That what stood before the node has gone is not all: the node itself must be
// there, and somebody may have deleted it. It is proven if the release that made it
// the first has found it. It has a watch, which would have told of its end before
// the answer or the event that made it the first, on the same connection. Or it is
// asked for, which sets the watch. That its session lives is for confirmed to say.
func (a *acquisition) known(woken bool) (holds bool, list []contender, err error) {
	b, s, r := a.b, a.s, a.r
	b.mu.Lock()
	defer b.mu.Unlock()
	v := s.views[a.req.Key]
	if v == nil || r.held {
		return false, nil, nil
	}
	i := find(v.list, r.name)
	if i < 0 {
		return false, nil, nil
	}
	if i < holders(v.list) {
		if r.proven || s.watched(r) {
			return true, nil, nil
		}
		token := r.token
		b.mu.Unlock()
		err := b.watchOwn(s, r, token)
		b.mu.Lock()
		if err == nil && r.name == "" {
			err = errGone
		}
		return r.watched, nil, err
	}
	if !woken {
		return false, nil, nil
	}
	// Of our own nodes we hear. Of others we may have missed that they went.
	for _, c := range ahead(v.list, i) {
		if b.ours(s, a.req.Key, &c) == nil {
			return false, nil, nil
		}
	}
	return false, slices.Clone(v.list), nil
}

// ours returns the record of a node of this session, or nil. The mutex is held.
func (b *Backend) ours(s *session, key string, c *contender) *record {
	if c.session != s.id {
		return nil
	}
	if r := b.records[recordID{key, c.owner}]; r != nil && r.s == s && r.name == c.name {
		return r
	}
	return nil
}

// look finds out whether the owner's node holds the key by now, and otherwise makes
// sure that we are told when it may. The list, if there is one, is up to date.
func (a *acquisition) look(list []contender) (driver.Lease, error) {
	b, s, r := a.b, a.s, a.r
	b.mu.Lock()
	name, woken := r.name, r.woken && !r.held
	r.woken = false
	b.mu.Unlock()
	if list == nil {
		var holds bool
		var err error
		switch holds, list, err = a.known(woken); {
		case err != nil:
			return driver.Lease{}, err
		case holds:
			return a.confirmed()
		}
	}
	// A server that has told us that somebody went knows it. What it does not know
	// yet can only be that more have gone.
	fresh := woken
	current := list != nil
	for range maxLooks {
		if err := alive(a.ctx); err != nil {
			return driver.Lease{}, err
		}
		if list == nil {
			current = !fresh
			var snap *snapshot
			var err error
			if fresh {
				snap, err = s.look(a.req.Key, false)
			} else {
				snap, err = s.lookNow(a.req.Key)
			}
			if err != nil {
				return driver.Lease{}, err
			}
			list = snap.list
			b.mu.Lock()
			r.alone = len(snap.list) == 1
			b.mu.Unlock()
		}
		fresh = false
		i := find(list, name)
		if i < 0 {
			return driver.Lease{}, errGone
		}
		if i < holders(list) {
			return a.confirmed()
		}
		if !current {
			list = nil
			continue
		}
		if err := a.checkFormat(list[:i]); err != nil {
			return a.reject(name, err)
		}
		held, ok, err := a.refused(list, &list[i])
		if err != nil {
			return driver.Lease{}, err
		}
		if ok {
			return driver.Lease{}, held
		}
		list = nil
		b.mu.Lock()
		if v := s.views[a.req.Key]; v != nil {
			v.exact = false
		}
		b.mu.Unlock()
	}
	return driver.Lease{}, fmt.Errorf("zklock: the queue of key %q changes too fast", a.req.Key)
}

// confirmed is granted, after making sure that the session has some time left.
func (a *acquisition) confirmed() (driver.Lease, error) {
	a.b.mu.Lock()
	short := a.s.left(time.Now()) < min(a.req.TTL, a.s.timeout/4)
	a.b.mu.Unlock()
	if short {
		if err := a.s.beat(); err != nil {
			return driver.Lease{}, err
		}
	}
	a.b.mu.Lock()
	defer a.b.mu.Unlock()
	return a.granted()
}

// refused makes the answer for a key that is taken. The node me, if there is one,
// is set to watch. It returns false if the state has changed meanwhile.
func (a *acquisition) refused(list []contender, me *contender) (*driver.HeldError, bool, error) {
	b, s := a.b, a.s
	if me != nil {
		b.mu.Lock()
		a.r.unwatch()
		b.mu.Unlock()
		for _, c := range ahead(list, find(list, me.name)) {
			b.mu.Lock()
			if b.ours(s, a.req.Key, &c) != nil {
				// Whoever removes it here will tell. In case that others do, the minder
				// sets a watch if it stays.
				s.watchOf(a.req.Key, c.name).add(a.r)
				b.mu.Unlock()
				continue
			}
			b.mu.Unlock()
			czxid, err := s.watchFor(a.req.Key, c.name, nil, a.r)
			if err != nil || czxid == 0 {
				return nil, false, err
			}
		}
	}
	for {
		held := &driver.HeldError{}
		n := holders(list)
		if me != nil {
			if held.Position = find(list, me.name) - n + 1; held.Position < 1 {
				return nil, false, nil
			}
		}
		if n == 0 {
			return held, true, nil
		}
		token, err := a.tokenOf(&list[0])
		switch {
		case err != nil:
			return nil, false, err
		case token != 0:
			held.Holder, held.Token = list[0].owner, token
			return held, true, nil
		case me == nil:
			return nil, false, nil
		}
		// It has gone meanwhile, and the ticket is the closer to the head. That it is
		// not to be woken by this one has not changed.
		list = list[1:]
		if err := alive(a.ctx); err != nil {
			return nil, false, err
		}
	}
}

// tokenOf returns the token of a node, or 0 if that is gone.
func (a *acquisition) tokenOf(c *contender) (int64, error) {
	b, s := a.b, a.s
	path := b.path(a.req.Key, c.name)
	var token int64
	b.mu.Lock()
	if r := b.ours(s, a.req.Key, c); r != nil {
		token = r.token
	} else if w := s.watches[path]; w != nil && w.armed {
		token = w.czxid
	}
	b.mu.Unlock()
	if token != 0 {
		return token, nil
	}
	stat, ok, err := s.stat(path)
	if err != nil {
		return 0, err
	}
	if !ok {
		b.mu.Lock()
		defer b.mu.Unlock()
		s.departed(a.req.Key, c.name)
		return 0, nil
	}
	return stat.Czxid, nil
}
