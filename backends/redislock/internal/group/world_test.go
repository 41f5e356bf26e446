package group_test

import (
	"slices"
	"strconv"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/group"
)

// This file models Redis replication. It knows nothing about the rules under test.

// data is what replication copies and a snapshot saves.
type data struct {
	// replID and offset name the position in a history. The history of formerID is shared up to fork.
	replID, formerID string
	offset, fork     int

	// restarted is set once the history has passed through a restart, which may have lost writes.
	restarted bool

	marker group.Marker
	counts countingMarker
	// owner has the only lock until it expires.
	owner   int
	expires time.Time
}

// link is a replication connection, as the upstream server sees it.
type link struct {
	replica *server
	opened  time.Time
	// acked is the last offset that the replica has acknowledged.
	acked int
	// syncing is set until the replica has received its first data.
	syncing bool
	// silentSince is zero unless the link is cut. The replica may have left since then.
	silentSince time.Time
}

type server struct {
	name string // also its address
	data
	snapshot *data
	// running is false before a spare server's first start, and after retirement.
	running, retired bool

	upstream *server // nil on a primary
	link     *link   // nil while it is not connected
	// cut is set while no packets pass between the server and its upstream.
	cut           bool
	links         []*link
	full, partial int
}

func (s *server) isPrimary() bool { return s.running && s.upstream == nil }

// world is a set of servers with one clock.
type world struct {
	now     time.Time
	servers []*server
	ids     int
}

// newWorld starts the first servers as a primary and its replicas. The others are spare.
func newWorld(started, total int) *world {
	w := &world{now: time.Unix(1e9, 0)}
	for i := range total {
		s := &server{name: string(rune('A' + i)), running: i < started}
		s.replID = w.newID()
		if i > 0 {
			s.upstream = w.servers[0]
		}
		w.servers = append(w.servers, s)
	}
	w.replicate()
	return w
}

func (w *world) newID() string {
	w.ids++
	return "id" + strconv.Itoa(w.ids)
}

func (w *world) server(name string) *server { return w.servers[name[0]-'A'] }

// disconnect closes a server's connection. Its upstream does not notice that across a cut.
func (s *server) disconnect() {
	if s.link != nil && s.link.silentSince.IsZero() {
		s.upstream.links = slices.DeleteFunc(s.upstream.links, func(l *link) bool { return l == s.link })
	}
	s.link = nil
}

// dropLinks closes the connections of some of a server's replicas.
func (s *server) dropLinks(drop func(*link) bool) {
	for _, l := range s.links {
		if drop(l) && l.replica.link == l {
			l.replica.link = nil
		}
	}
	s.links = slices.DeleteFunc(s.links, drop)
}

func all(*link) bool { return true }

// promote is REPLICAOF NO ONE.
func (w *world) promote(s *server) {
	s.disconnect()
	s.dropLinks(all)
	s.upstream, s.cut = nil, false
	s.formerID, s.fork, s.replID = s.replID, s.offset, w.newID()
}

// follow is REPLICAOF. The server's own replicas stay until its history changes.
func (s *server) follow(upstream *server) {
	s.disconnect()
	s.running, s.upstream, s.cut = true, upstream, false
}

// restart starts a new process with some data. It is a primary if upstream is nil.
func (w *world) restart(s *server, d data, upstream *server) {
	s.follow(upstream)
	s.dropLinks(all)
	s.data, s.full, s.partial = d, 0, 0
	s.restarted = true
	if upstream == nil {
		w.promote(s)
	}
}

func (s *server) retire() {
	s.disconnect()
	s.dropLinks(all)
	s.running, s.retired = false, true
}

// connect begins a synchronization. It is partial if the upstream's history includes the replica's.
func (w *world) connect(s *server) {
	up := s.upstream
	if s.replID == up.replID && s.offset <= up.offset || s.replID == up.formerID && s.offset <= up.fork {
		up.partial++
	} else {
		up.full++
	}
	s.link = &link{replica: s, opened: w.now, syncing: true}
	up.links = append(up.links, s.link)
}

// canConnect reports whether a replica's upstream accepts it. A replica serves others only
// while it is connected itself.
func (s *server) canConnect() bool {
	up := s.upstream
	return s.running && s.link == nil && up != nil && up.running && (up.upstream == nil || up.link != nil && !up.link.syncing)
}

// replicate connects the replicas and copies data, along chains of any length.
func (w *world) replicate() {
	for range w.servers {
		changed := false
		for _, s := range w.servers {
			if !s.cut && s.canConnect() {
				w.connect(s)
			}
			if s.cut || s.link == nil || !s.link.syncing && s.link.acked == s.upstream.offset {
				continue
			}
			if s.replID != s.upstream.replID {
				s.dropLinks(all)
			}
			s.data, changed = s.upstream.data, true
			s.link.syncing, s.link.acked = false, s.offset
		}
		if !changed {
			return
		}
	}
}

// write ends a script that has changed a primary's data, and returns its offset.
func (w *world) write(s *server) int {
	s.offset++
	w.replicate()
	return s.offset
}

// acked is the reply of WAIT. The client's connection does not survive a restart or a demotion.
func (s *server) acked(replID string, offset int) (n int) {
	for _, l := range s.links {
		if s.isPrimary() && s.replID == replID && !l.syncing && l.acked >= offset {
			n++
		}
	}
	return n
}

func (w *world) lag(l *link) int {
	if l.silentSince.IsZero() {
		return 0
	}
	return int(w.now.Sub(l.silentSince) / time.Second)
}

// term is what lua/term.lua computes.
func (s *server) term() group.Term {
	t := group.Term{ReplID: s.replID, Full: s.full, Partial: s.partial}
	for _, l := range s.links {
		if l.syncing {
			t.Syncing++
		}
	}
	return t
}

// info is what INFO reports.
func (w *world) info(s *server) group.Primary {
	p := group.Primary{Term: s.term(), FormerReplID: s.formerID, Now: w.now}
	for _, l := range s.links {
		if !l.syncing {
			p.Replicas = append(p.Replicas, group.Replica{Addr: l.replica.name, Silent: w.lag(l) > 3})
		}
	}
	p.Online = len(p.Replicas)
	return p
}
