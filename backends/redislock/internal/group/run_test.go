package group_test

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/group"
)

// ttl is that of every lock, and the pause. The model's clocks need no margin.
const ttl = time.Minute

// setup describes a deployment.
type setup struct {
	// started servers form the group. Others can be added, up to total.
	started, total int
	// replicas is the clients' Options.Replicas.
	replicas   int
	agesDenied bool
	// amnesia is how often a server may become a primary although its marker lacks a member,
	// because it has lost its data or was never a member. It is negative for no limit.
	amnesia int
	// migrates lets markers leave with their cluster slots. With idleClient, the former marker
	// is the first that was open on a primary, and otherwise the last.
	migrates, idleClient bool
}

// step is a verb and its arguments; see testdata/traces.txt.
type step []string

func (s step) String() string { return strings.Join(s, " ") }

// holder is a client that believes that it has the lock.
type holder struct {
	owner    int
	server   *server
	view     view
	deadline time.Time
}

// run applies steps to a world, and watches for a second holder.
type run struct {
	*world
	setup
	protocol protocol
	rules    group.Rules

	// views belong to one long-running client for each server.
	views   map[*server]view
	holders []*holder
	owners  int
	// opened has the former marker of each server.
	opened map[*server]group.Marker
	// admitted has the addresses that have ever been members.
	admitted map[string]bool

	// delayed is applied when a client has sent countdown more requests.
	delayed   step
	countdown int
	// violation is empty until there are two holders.
	violation string
}

func newRun(p protocol, s setup) *run {
	return &run{
		world: newWorld(s.started, s.total), setup: s, protocol: p, rules: group.Rules{Replicas: s.replicas, Pause: ttl},
		views: map[*server]view{}, opened: map[*server]group.Marker{}, admitted: map[string]bool{},
	}
}

// reach precedes each request of a client, so a fault can fall between any two. It reports
// whether the server accepts writes.
func (r *run) reach(s *server) bool {
	r.countdown--
	if delayed := r.delayed; delayed != nil && r.countdown <= 0 {
		r.delayed = nil
		r.apply(delayed)
	}
	return s.isPrimary()
}

// apply reports whether a step has had its effect. An impossible one does nothing.
func (r *run) apply(st step) bool {
	defer r.replicate()
	switch st[0] {
	case "after":
		r.countdown, _ = strconv.Atoi(st[1])
		r.delayed = st[2:]
		return true
	case "tick":
		r.tick(ttl / 2)
		return true
	case "wait":
		r.tick(ttl / 2)
		r.tick(ttl / 2)
		return true
	}
	s := r.server(st[1])
	var other *server
	if len(st) > 2 {
		other = r.server(st[2])
	}
	if s.retired || s == other || !s.running && st[0] != "follow" {
		return false
	}
	switch st[0] {
	case "acquire":
		return r.acquire(s, r.views[s])
	case "newclient":
		return r.acquire(s, view{})
	case "roam":
		// The holders' connections now lead to this server, as after a failover by Sentinel.
		for _, h := range r.holders {
			h.server = s
		}
		return true
	case "migrate":
		return r.migrate(s)
	case "forget":
		return r.forget(s, other)
	}
	return r.fault(st[0], s, other)
}

func (r *run) fault(verb string, s, other *server) bool {
	switch verb {
	case "promote":
		if s.isPrimary() || !r.mayLead(s, s.marker, s.restarted) {
			return false
		}
		r.promote(s)
	case "follow":
		s.follow(other)
	case "stall":
		s.follow(other)
		if s.canConnect() {
			r.connect(s)
		}
		return r.fault("cut", s, nil)
	case "cut":
		s.cut = s.upstream != nil
		if s.link != nil && s.link.silentSince.IsZero() {
			s.link.silentSince = r.now
		}
	case "heal":
		s.cut = false
		if s.link != nil {
			s.link.silentSince = time.Time{}
		}
	case "timeout":
		s.dropLinks(func(l *link) bool { return !l.silentSince.IsZero() })
	case "save":
		s.snapshot = new(s.data)
	case "restore", "wipe":
		d := data{replID: r.newID()}
		if verb == "restore" && s.snapshot != nil {
			d = *s.snapshot
		}
		if other == nil && !r.mayLead(s, d.marker, true) {
			return false
		}
		r.restart(s, d, other)
	case "retire":
		s.retire()
	default:
		panic("unknown step " + verb)
	}
	return true
}

// mayLead keeps a run within its setup's amnesia. A member that has kept its data may always
// become a primary, however far it lags.
func (r *run) mayLead(s *server, m group.Marker, restarted bool) bool {
	lacksMember := slices.ContainsFunc(r.servers, func(other *server) bool {
		return r.admitted[other.name] && !other.retired && !slices.Contains(m.Members, other.name)
	})
	if r.amnesia < 0 || !lacksMember || r.admitted[s.name] && !restarted {
		return true
	}
	if r.amnesia == 0 {
		return false
	}
	r.amnesia--
	return true
}

// forget follows doctor's advice, which is only for a server that is gone for good.
func (r *run) forget(s, gone *server) bool {
	if !s.isPrimary() || !gone.retired {
		return false
	}
	s.marker.Forget = []string{gone.name}
	r.write(s)
	return true
}

// migrate removes a primary's marker. That is a form of amnesia, so beyond the setup's limit
// only the record of the pause is removed.
func (r *run) migrate(s *server) bool {
	if !s.isPrimary() {
		return false
	}
	s.marker.Since = time.Time{}
	if r.mayLead(s, group.Marker{}, true) {
		s.marker = group.Marker{}
		s.restarted = true // the replicas lose the list too, so their promotion counts as amnesia
	}
	r.write(s)
	return true
}

// tick lets time pass. Each holder then tries to renew its lock.
func (r *run) tick(d time.Duration) {
	r.now = r.now.Add(d)
	r.holders = slices.DeleteFunc(r.holders, func(h *holder) bool { return !h.deadline.After(r.now) })
	for _, h := range slices.Clone(r.holders) {
		if !r.renew(h) {
			h.view = r.protocol.check(r, h.server)
			r.renew(h)
		}
	}
}

func (r *run) renew(h *holder) bool {
	s, sent := h.server, r.now
	if !r.reach(s) || s.owner != h.owner || !s.expires.After(r.now) || h.view == (view{}) {
		return false
	}
	if !r.extend(s, h.view, r.protocol.renewsInTerm()) || !h.deadline.After(r.now) {
		return false
	}
	h.deadline = sent.Add(ttl)
	return true
}

// extend gives the lock a whole TTL, and reports whether enough replicas have acknowledged that.
func (r *run) extend(s *server, v view, inTerm bool) bool {
	s.expires = r.now.Add(ttl)
	replID, offset := s.replID, r.write(s)
	r.reach(s)
	acked := s.acked(replID, offset)
	r.reach(s)
	return acked >= v.acks && (!inTerm || r.protocol.term(s) == v.term)
}

// acquire tries the lock with a client that has a view. It checks the primary if that fails.
func (r *run) acquire(s *server, v view) bool {
	if r.tryLock(s, v) {
		return true
	}
	v = r.protocol.check(r, s)
	r.views[s] = v
	return r.tryLock(s, v)
}

func (r *run) tryLock(s *server, v view) bool {
	sent := r.now
	if !v.open || !r.reach(s) || r.protocol.term(s) != v.term || s.expires.After(r.now) {
		return false
	}
	r.owners++
	h := &holder{owner: r.owners, server: s, view: v, deadline: sent.Add(ttl)}
	s.owner = h.owner
	if !r.extend(s, v, true) || !h.deadline.After(r.now) {
		if s.isPrimary() && s.owner == h.owner {
			s.expires = time.Time{}
			r.write(s)
		}
		return false
	}
	if len(r.holders) > 0 {
		r.violation = fmt.Sprintf("%s grants the lock that a client of %s holds", s.name, r.holders[0].server.name)
	}
	r.holders = append(r.holders, h)
	return true
}

// recovers reports whether the lock is granted again once all remaining servers follow one
// of them, and the operator has forgotten the others.
func (r *run) recovers() bool {
	r.delayed, r.holders = nil, nil
	running := slices.DeleteFunc(slices.Clone(r.servers), func(s *server) bool { return !s.running })
	if len(running) <= r.replicas || len(running) > r.rules.MaxReplicas()+1 {
		return true // no quorum is possible, or the group is refused
	}
	primary := running[0]
	r.promote(primary)
	for _, s := range running[1:] {
		s.follow(primary)
	}
	r.replicate()
	for _, s := range r.servers {
		r.forget(primary, s)
		r.protocol.check(r, primary)
	}
	r.tick(ttl)
	return r.acquire(primary, view{})
}
