package shard

import (
	"slices"
	"time"
)

// These durations are in TTLs, because a crash leaves a member's shards idle for about one.
const (
	MaxJoinDelay  = 8
	shortLife     = 16 // a process that lives longer costs its shards little
	restartMemory = 24 // how long the delay outlasts the last short life
)

// Restarts detects a restart loop in the successive reads of a group's members. A restarted
// process usually has another id, so the sign of a loop is a short life that began when
// another short life ended.
type Restarts struct {
	TTL time.Duration // of a membership

	alive map[Name]life
	ended []life // the recent short ones
	delay time.Duration
}

// life is the time in which a process was a member, or waited to become one.
type life struct {
	began, lastSeen time.Time
	leaving, failed bool
}

func (l life) length() time.Duration { return l.lastSeen.Sub(l.began) }

// short reports whether the life has ended too early. An orderly leave loses no work, so it
// counts only if the member has hardly begun.
func (l life) short(ttl time.Duration) bool {
	if l.leaving && !l.failed {
		return l.length() < ttl
	}
	return l.length() < shortLife*ttl
}

// follows reports whether l may be the restart of an earlier life. A process that has crashed
// stays visible for up to a TTL.
func (l life) follows(earlier life, ttl time.Duration) bool {
	return l.began.After(earlier.began) && l.began.Sub(earlier.lastSeen).Abs() <= ttl
}

// Observe records the processes that are present.
func (r *Restarts) Observe(now time.Time, present []Entry) {
	alive := make(map[Name]life, len(present))
	for _, e := range present {
		l, known := r.alive[e.Name]
		if !known {
			l = life{began: now.Add(-e.Age)}
		}
		l.lastSeen = now
		l.leaving = e.Leaving
		l.failed = l.failed || e.Failing || len(e.Offers) > 0
		alive[e.Name] = l
	}
	r.ended = slices.DeleteFunc(r.ended, func(l life) bool { return now.Sub(l.lastSeen) > restartMemory*r.TTL })
	if len(r.ended) == 0 {
		r.delay = 0
	}
	for name, l := range r.alive {
		if _, ok := alive[name]; ok || !l.short(r.TTL) {
			continue
		}
		if slices.ContainsFunc(r.ended, func(earlier life) bool { return l.follows(earlier, r.TTL) }) {
			r.delay = max(r.delay, min(2*l.length(), MaxJoinDelay*r.TTL))
		}
		r.ended = append(r.ended, l)
	}
	r.alive = alive
}

// Delay returns how long a new process should stay up before it joins. It is 0 without a loop.
func (r *Restarts) Delay() time.Duration { return r.delay }

// JoinDelay returns how long a process with this many shards must stay up before it joins. It
// need not wait if it may replace a member that leaves, if every member has a failing shard,
// or if it is going to be refused.
func (r Roster) JoinDelay(shards int) time.Duration {
	runsAll := func(e Entry) bool { return e.Shards == shards && !e.Failing && len(e.Offers) == 0 }
	if !slices.ContainsFunc(r, runsAll) {
		return 0
	}
	var delay time.Duration
	for _, e := range r {
		if e.Leaving {
			return 0
		}
		delay = max(delay, e.Delay)
	}
	return delay
}

// MayBeRestarting reports whether the new member at position i may be in a restart loop that
// the others cannot have detected yet: the group is established, and another member has joined
// more than a poll but less than a TTL earlier.
func (r Roster) MayBeRestarting(i int, poll, ttl time.Duration) bool {
	if i < 2 || r[0].Age < ttl/2 {
		return false
	}
	return slices.ContainsFunc(r[1:i], func(e Entry) bool { return e.Age > r[i].Age+poll && e.Age < ttl })
}
