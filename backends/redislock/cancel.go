package redislock

import (
	"context"
	"math/rand/v2"
	"slices"
	"strconv"
	"sync"
	"time"
)

// A request without a response may still be in the network. If it reached the server
// after its owner's release, it would take the lock for nobody. Each request that can
// create a grant or a ticket therefore has an ID, and the owner's next call first
// cancels its unanswered IDs on the server.

const (
	// cancelRetention is how long the server refuses a cancelled request. It exceeds
	// the 15 minutes for which Linux retransmits by default.
	cancelRetention = 20 * time.Minute
	// unansweredGeneration is the number of owners in one generation of an unansweredSet.
	unansweredGeneration = 1 << 15
)

// requestID identifies a cancellable request.
type requestID struct {
	key string // the sorted set in which the server looks for id
	id  string
}

// identify gives the call an ID, in the form that cancellable.lua expects.
func (c *call) identify() {
	c.id = requestID{key: c.keys[0] + cancelledSuffix, id: strconv.FormatUint(rand.Uint64(), 36)}
	c.keys = append(c.keys, c.id.key)
	c.args = append([]any{c.id.id}, c.args...)
}

// unansweredSet holds the requests that may still reach the server, by owner. It keeps
// two generations, so that a long outage cannot exhaust memory.
type unansweredSet struct {
	mu                sync.Mutex
	current, previous map[string][]requestID
}

func (s *unansweredSet) add(id requestID, owners ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.current == nil || len(s.current) >= unansweredGeneration {
		s.current, s.previous = make(map[string][]requestID), s.current
	}
	for _, owner := range owners {
		s.current[owner] = append(s.current[owner], id)
	}
}

func (s *unansweredSet) remove(id requestID, owners ...string) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, owner := range owners {
		removeFrom(s.current, owner, id)
		removeFrom(s.previous, owner, id)
	}
}

func (s *unansweredSet) of(owner string) []requestID {
	s.mu.Lock()
	defer s.mu.Unlock()
	return slices.Concat(s.previous[owner], s.current[owner])
}

// removeFrom removes a value from an owner's list, and the list if it becomes empty.
func removeFrom[T comparable](lists map[string][]T, owner string, value T) {
	if rest := slices.DeleteFunc(lists[owner], func(v T) bool { return v == value }); len(rest) > 0 {
		lists[owner] = rest
	} else {
		delete(lists, owner)
	}
}

// recordOutcome updates the unanswered requests when the client has finished a
// cancellable call. The mutex is held.
func (d *dispatcher) recordOutcome(c *call) {
	_, refused := serverSays(c.err)
	switch final := c.err == nil || refused || notConnected(c.err); {
	case final && c.abandoned:
		d.unanswered.remove(c.id, c.owners...)
	case !final && !c.abandoned:
		d.unanswered.add(c.id, c.owners...)
	}
}

// cancelUnanswered makes the server refuse the owners' unanswered requests.
func (d *dispatcher) cancelUnanswered(ctx context.Context, owners []string) error {
	for _, owner := range owners {
		for _, id := range d.unanswered.of(owner) {
			if _, err := d.run(ctx, cancelScript, []string{id.key}, id.id, int64(cancelRetention/time.Second)); err != nil {
				return notApplied(err)
			}
			d.unanswered.remove(id, owners...)
		}
	}
	return nil
}

// track registers a call of the owner, for awaitTracked, until finish is called.
func (d *dispatcher) track(owner string) (finish func()) {
	done := make(chan struct{})
	d.mu.Lock()
	defer d.mu.Unlock()
	d.tracked[owner] = append(d.tracked[owner], done)
	return func() {
		d.mu.Lock()
		defer d.mu.Unlock()
		removeFrom(d.tracked, owner, done)
		close(done)
	}
}

// awaitTracked waits until the owner's tracked calls have returned. A quorum needs it
// because Acquire returns while calls to the slower nodes are still in flight.
func (d *dispatcher) awaitTracked(ctx context.Context, owner string) error {
	for {
		d.mu.Lock()
		calls := slices.Clone(d.tracked[owner])
		d.mu.Unlock()
		if len(calls) == 0 {
			return nil
		}
		select {
		case <-calls[0]:
		case <-ctx.Done():
			return notApplied(d.noReply(ctx))
		}
	}
}
