package server

import (
	"context"
	"slices"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// A request without a response may still be in the network. If it reached the server
// after its owner's release, it would take the lock for nobody. Each request that can
// create a grant or a ticket therefore has an ID, and the owner's next call first
// cancels its unanswered IDs on the server. The cancellation is removed again if the
// response arrives after all, so only broken connections leave anything behind.

const (
	// cancelRetention is how long the server refuses a cancelled request. It exceeds
	// the 15 minutes for which Linux retransmits by default.
	cancelRetention = 20 * time.Minute
	// uncancelTimeout limits the removal of a cancellation.
	uncancelTimeout = 5 * time.Second
	// unansweredGeneration is the number of owners in one generation of an unansweredSet.
	unansweredGeneration = 1 << 15
)

// requestID identifies a cancellable request.
type requestID struct {
	key string // the sorted set in which the server looks for id
	id  string
	// request may still be waiting for its response.
	request *request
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
func removeFrom(lists map[string][]requestID, owner string, value requestID) {
	if rest := slices.DeleteFunc(lists[owner], func(v requestID) bool { return v == value }); len(rest) > 0 {
		lists[owner] = rest
	} else {
		delete(lists, owner)
	}
}

// cancelUnanswered makes the server refuse the owners' unanswered requests.
func (c *Conn) cancelUnanswered(ctx context.Context, owners []string) error {
	for _, owner := range owners {
		for _, id := range c.unanswered.of(owner) {
			if !id.request.answered() {
				if err := c.cancel(ctx, id, cancelRetention); err != nil {
					return storeerr.NotApplied(err)
				}
				go c.uncancelIfAnswered(context.WithoutCancel(ctx), id)
			}
			c.unanswered.remove(id, owners...)
		}
	}
	return nil
}

// cancel makes the server refuse a request for some time, or for 0 no longer.
func (c *Conn) cancel(ctx context.Context, id requestID, retention time.Duration) error {
	// The record comes first, so that a proxy that ignores hash tags picks the request's server.
	keys := []string{strings.TrimSuffix(id.key, cancelledSuffix), id.key}
	_, err := c.Do(ctx, Call{Script: cancelScript, Keys: keys, Args: []any{id.id, int64(retention / time.Second)}, Release: true})
	return err
}

func (c *Conn) uncancelIfAnswered(ctx context.Context, id requestID) {
	if <-id.request.done.Ready(); id.request.answered() {
		ctx, stop := context.WithTimeout(ctx, uncancelTimeout)
		defer stop()
		_ = c.cancel(ctx, id, 0) // or else it expires
	}
}

// answered reports whether the server has run the request, or refused it as cancelled.
func (r *request) answered() bool {
	select {
	case <-r.done.Ready():
		text, _ := ErrorText(r.err)
		return r.err == nil || strings.Contains(text, "CANCELLED")
	default:
		return false
	}
}
