package zklock

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/go-zookeeper/zk"
)

// snapshot is what the nodes of a key were at one time. It is not changed.
type snapshot struct {
	noParent bool
	list     []contender
	version  int32 // of the parent's data
	nextSeq  int32 // sequence number of the next child
	czxid    int64 // of the parent
	pzxid    int64 // of the last change to its children
}

// worthKeeping is the queue length from which checking for a change is cheaper
// than listing the queue again.
const worthKeeping = 16

// view is what we know of the nodes of a key: all that are there and were made up
// to a version of the parent's data, in order, and perhaps some that have gone.
//
// A node never gets a new one before it. So a node of ours that is in the list may
// be judged by it at any time: what is left out has gone, and if others have too,
// the node is the closer to the head for it. Nodes that were made since stand
// behind it. It is forgotten with the connection. It never contains an unordered
// node: such names can repeat, and their creation may leave pzxid unchanged.
type view struct {
	list    []contender
	nextSeq int32 // sequence number of the next child
	version int32 // of the parent's data
	czxid   int64 // of the parent
	pzxid   int64 // of the last change to its children that we know the number of
	exact   bool  // there was none since then that we know of
}

func (v *view) drop(name string) {
	i := find(v.list, name)
	switch {
	case i < 0:
		return
	case i == 0:
		v.list = v.list[1:] // as almost always, and then the rest need not move
	default:
		v.list = slices.Delete(v.list, i, i+1)
	}
	v.exact = false
}

// created takes note of a new node of ours, and of what its transaction says of
// the parent: that and how many others there are. It says whether the view is
// exact then. The mutex is held.
func (s *session) created(key string, me contender, stat *zk.Stat, epoch int) bool {
	v := s.views[key]
	switch {
	case epoch != s.epoch || s.over || me.unordered():
		return false
	case stat.NumChildren == 0:
		s.views[key] = &view{
			list: []contender{me}, nextSeq: me.seq + 1, version: stat.Version, czxid: stat.Czxid, pzxid: stat.Mzxid, exact: true,
		}
		return true
	case v != nil && v.czxid == stat.Czxid && me.seq == v.nextSeq && int(stat.NumChildren) == len(v.list):
		// Each creation raises the counter by one: there was no other, and as many
		// are there as we know of.
		v.list, v.version, v.pzxid, v.exact = append(v.list, me), stat.Version, stat.Mzxid, true
		v.nextSeq++
		return true
	}
	return false
}

// keep makes a view of a list that was read, unless more is known by now. The
// mutex is held.
func (s *session) keep(key string, snap *snapshot, epoch int) {
	v := s.views[key]
	switch {
	case epoch != s.epoch || s.over || s.b.keys[key] == nil:
	case snap.noParent || slices.ContainsFunc(snap.list, contender.unordered):
		delete(s.views, key)
	case v != nil && (v.czxid > snap.czxid || v.czxid == snap.czxid && (v.pzxid > snap.pzxid || v.pzxid == snap.pzxid && !v.exact)):
	default:
		s.views[key] = &view{
			list: slices.Clone(snap.list), nextSeq: snap.nextSeq,
			version: snap.version, czxid: snap.czxid, pzxid: snap.pzxid, exact: true,
		}
	}
}

// look reads the nodes of a key. If there are many, it may ask first whether they
// have changed.
func (s *session) look(key string, ask bool) (*snapshot, error) {
	path := s.b.parent(key)
	s.b.mu.Lock()
	v, epoch := s.views[key], s.epoch
	ask = ask && v != nil && v.exact && len(v.list) >= worthKeeping
	s.b.mu.Unlock()
	if ask {
		stat, ok, err := s.stat(path)
		if err != nil {
			return nil, err
		}
		s.b.mu.Lock()
		v := s.views[key]
		if ok && epoch == s.epoch && v != nil && v.exact && stat.Czxid == v.czxid && stat.Pzxid == v.pzxid && int(stat.NumChildren) == len(v.list) {
			defer s.b.mu.Unlock()
			v.version = stat.Version
			return &snapshot{
				list: slices.Clone(v.list), nextSeq: v.nextSeq,
				version: v.version, czxid: v.czxid, pzxid: v.pzxid,
			}, nil
		}
		s.b.mu.Unlock()
	}
	snap, err := s.readQueue(key)
	if err != nil {
		return nil, err
	}
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	s.keep(key, snap, epoch)
	return snap, nil
}

// readQueue lists the nodes of a key in order of creation.
func (s *session) readQueue(key string) (*snapshot, error) {
	path := s.b.parent(key)
	names, stat, err := s.conn.Children(path)
	if errors.Is(err, zk.ErrNoNode) {
		return &snapshot{noParent: true}, nil
	}
	if err != nil {
		return nil, classify(err, path)
	}
	list := parseNames(names)
	if slices.ContainsFunc(list, contender.unordered) {
		// Several calls may share this read, so no caller's context applies.
		entries, err := s.statAll(context.Background(), key, list)
		if err != nil {
			return nil, err
		}
		slices.SortFunc(entries, func(a, b entry) int { return cmp.Compare(a.stat.Czxid, b.stat.Czxid) })
		list = contenders(entries)
	}
	// Cversion counts creations and deletions; the child counter only creations.
	nextSeq := int32(uint32(stat.Cversion+stat.NumChildren) / 2)
	return &snapshot{list: list, version: stat.Version, nextSeq: nextSeq, czxid: stat.Czxid, pzxid: stat.Pzxid}, nil
}

// flight is a look at a key that several calls share.
type flight struct {
	done chan struct{}
	snap *snapshot
	err  error
}

// flights are the looks at one key: at most one is under way, and one waits for
// its end. They are guarded by Backend.mu.
type flights struct{ waiting *flight }

// lookNow reads the nodes of a key as the leader knows them after the start of
// the call. Calls that come while another one is under way go together.
func (s *session) lookNow(key string) (*snapshot, error) {
	b := s.b
	b.mu.Lock()
	all, others := s.flights[key]
	if !others {
		all = &flights{}
		s.flights[key] = all
	}
	if all.waiting == nil {
		all.waiting = &flight{done: make(chan struct{})}
	}
	mine := all.waiting
	b.mu.Unlock()
	if !others {
		s.fly(key, all, true)
	}
	<-mine.done
	return mine.snap, mine.err
}

// fly makes looks at a key, or one and leaves the rest to another goroutine.
func (s *session) fly(key string, all *flights, one bool) {
	b := s.b
	for {
		b.mu.Lock()
		f := all.waiting
		all.waiting = nil
		if f == nil {
			delete(s.flights, key)
		}
		b.mu.Unlock()
		if f == nil {
			return
		}
		if f.err = s.sync(); f.err == nil {
			f.snap, f.err = s.look(key, true)
		}
		close(f.done)
		if one {
			b.mu.Lock()
			idle := all.waiting == nil
			if idle {
				delete(s.flights, key)
			}
			b.mu.Unlock()
			if !idle {
				go s.fly(key, all, false)
			}
			return
		}
	}
}
