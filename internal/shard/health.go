package shard

import (
	"slices"
	"time"

	"github.com/go-dlm/dlm/internal/pace"
)

const (
	// failingStreak is the number of failures in a row from which a shard counts as failing. One
	// less is enough if a failure takes longer than a poll.
	failingStreak = 3
	// maxProofTTLs is the longest time that a call must run to count as working.
	maxProofTTLs = 5
	// A member avoids a shard that it has passed on for a time that doubles between these.
	minAvoidPolls = 10
	maxAvoidPolls = 300
	// That time is at least avoidFactor times as long as a failure takes, so that the member's
	// next attempt costs the shard a small part of its time, but at most maxSlowAvoidPolls.
	avoidFactor       = 30
	maxSlowAvoidPolls = 900
)

// Health records the calls of one member's function, and says which shards work there. It is
// not safe for concurrent use.
//
// A function that works need not return. So a call counts as working once it has run clearly
// longer than a failure takes.
type Health struct {
	poll, ttl time.Duration
	shards    map[string]*calls

	succeeded      bool          // a call has returned nil
	longestCall    time.Duration // of all that have returned
	longestFailure time.Duration // of the calls that did not count as working
}

// calls is the record of one shard.
type calls struct {
	began       time.Time     // of the running call, or zero
	succeeded   bool          // the last call has returned nil
	blocked     bool          // a call under an earlier lock still runs
	lastFailure time.Duration // how long the last call took, if it failed
	streak      int           // failures in a row under the current lock
	since       time.Time     // of the streak

	failures      int  // in all
	failedFirstOn Name // another member, as long as it is in the group

	passes     int // how often the shard was passed on since it last worked
	avoidUntil time.Time
}

// NewHealth returns an empty record for a member with this poll interval and TTL.
func NewHealth(poll, ttl time.Duration) *Health {
	return &Health{poll: poll, ttl: ttl, shards: make(map[string]*calls)}
}

func (h *Health) of(shard string) *calls {
	if h.shards[shard] == nil {
		h.shards[shard] = &calls{}
	}
	return h.shards[shard]
}

// proof returns how long a call must run to count as working, given how long a failure takes.
func (h *Health) proof(failure time.Duration) time.Duration {
	return min(2*failure+h.poll, maxProofTTLs*h.ttl)
}

func (c *calls) running(now time.Time) time.Duration {
	if c.began.IsZero() {
		return 0
	}
	return now.Sub(c.began)
}

// Acquired records that the member has a new lock on a shard.
func (h *Health) Acquired(now time.Time, shard string) {
	c := h.of(shard)
	c.succeeded = false
	c.streak = 0
	c.since = now
}

// Began records the start of a call.
func (h *Health) Began(now time.Time, shard string) { h.of(shard).began = now }

// Outcome is how a call has ended.
type Outcome uint8

// A call is Interrupted if its context ended first.
const (
	Succeeded Outcome = iota
	Failed
	Interrupted
)

// Ended records the end of a call.
func (h *Health) Ended(now time.Time, shard string, outcome Outcome) {
	c := h.of(shard)
	took := c.running(now)
	h.longestCall = max(h.longestCall, took)
	h.succeeded = h.succeeded || outcome == Succeeded
	if outcome == Succeeded || took >= h.proof(c.lastFailure) {
		*c = calls{failures: c.failures, failedFirstOn: c.failedFirstOn}
	} else if outcome == Failed {
		h.longestFailure = max(h.longestFailure, took)
	}
	c.began = time.Time{}
	c.blocked = false
	c.succeeded = outcome == Succeeded
	if outcome != Failed {
		return
	}
	if c.streak == 0 {
		c.since = now
	}
	c.streak++
	c.failures++
	c.lastFailure = took
}

// Passed records that the member gives up a failing shard.
func (h *Health) Passed(now time.Time, shard string) {
	c := h.of(shard)
	c.passes++
	slow := min(avoidFactor*c.lastFailure, maxSlowAvoidPolls*h.poll)
	first := max(minAvoidPolls*h.poll, slow)
	limit := max(maxAvoidPolls*h.poll, slow)
	c.avoidUntil = now.Add(pace.Backoff{First: first, Max: limit}.Ceiling(c.passes))
}

// Overran records that a call may still be running although its shard has been given up.
func (h *Health) Overran(shard string) {
	c := h.of(shard)
	c.blocked = !c.began.IsZero()
}

// Inherited records that the member asks for a shard which is failing on another.
func (h *Health) Inherited(shard string, from Name) {
	if c := h.of(shard); c.failures == 0 {
		c.failedFirstOn = from
	}
}

// Failing reports whether a shard that the member holds keeps failing.
func (h *Health) Failing(now time.Time, shard string) bool {
	c := h.of(shard)
	streak := failingStreak
	if c.lastFailure > h.poll {
		streak--
	}
	return c.blocked || c.streak >= streak && c.running(now) < h.proof(c.lastFailure)
}

// OwnFailures returns how many failures of a shard may be this member's fault. That is none if
// the shard first failed on a member that is still in the group, so a standby outlasts an outage.
func (h *Health) OwnFailures(shard string) int {
	if c := h.of(shard); c.failedFirstOn == "" {
		return c.failures
	}
	return 0
}

// Prune forgets the shards that have left the list, and the members that have left the group.
func (h *Health) Prune(list *List, roster Roster) {
	for name, c := range h.shards {
		if list.Index(name) < 0 && c.began.IsZero() {
			delete(h.shards, name)
		}
		if c.failedFirstOn != "" && roster.Index(c.failedFirstOn) < 0 {
			c.failedFirstOn = ""
		}
	}
}

// HasWorked reports whether any shard has ever worked on this member.
func (h *Health) HasWorked(now time.Time) bool {
	proof := min(h.proof(h.longestFailure), h.ttl)
	if h.succeeded || h.longestCall >= proof {
		return true
	}
	for _, c := range h.shards {
		if c.running(now) >= proof {
			return true
		}
	}
	return false
}

// Status is a member's health at one moment. It identifies shards by their index.
type Status struct {
	// Working is the number of held shards that work. One that has just started neither works nor fails.
	Working int
	// Failing has the held shards that keep failing, ascending, and FailingFor says how long
	// all of them have done so.
	Failing    []int
	FailingFor time.Duration
	// Failed and Avoided are as in [View].
	Failed, Avoided map[int]bool
}

// Status returns the health of a member that holds these shards.
func (h *Health) Status(now time.Time, list *List, held map[int]bool) Status {
	s := Status{Failed: make(map[int]bool), Avoided: make(map[int]bool)}
	for name, c := range h.shards {
		i := list.Index(name)
		switch {
		case held[i] && h.Failing(now, name):
			if age := now.Sub(c.since); s.Failing == nil || age < s.FailingFor {
				s.FailingFor = age
			}
			s.Failing = append(s.Failing, i)
		case held[i] && (c.succeeded || c.running(now) >= h.poll):
			s.Working++
		case !held[i] && i >= 0 && (c.passes > 0 || c.blocked):
			s.Failed[i] = true
			if now.Before(c.avoidUntil) || c.blocked {
				s.Avoided[i] = true
			}
		}
	}
	slices.Sort(s.Failing)
	return s
}

// MemberFails reports whether the cause of the failures is probably the member, which holds or
// awaits this many shards. A single shard that fails says nothing about its member.
func (s Status) MemberFails(shards int) bool {
	return len(s.Failing) == shards && len(s.Failing)+len(s.Avoided) > 1
}
