package zklock

import (
	"cmp"
	"errors"
	"fmt"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

// poll evaluates the position of an existing node.
func (a *acquisition) poll(status ticketStatus) error {
	// Nodes only move forward, so the cache is enough for a handover. A snapshot
	// from before the node's creation could contain an earlier node of its name.
	if q := a.s.cachedQueue(a.req.Key); status.notified && q.zxid >= status.token && q.holds(status.node) {
		return a.t.verify() // the node itself may have been deleted
	}
	q, err := a.s.readSynced(a.ctx, a.req.Key)
	if err != nil {
		return err
	}
	return a.evaluate(q, status)
}

// evaluate returns nil if the owner's node holds the key in q, which was exact
// during this call. It deletes a new node that must not stay.
func (a *acquisition) evaluate(q queue, status ticketStatus) error {
	i := q.index(status.node)
	if i < 0 {
		a.t.nodeMissing(status.node)
		return errChanged
	}
	ahead := q.nodes[:i]
	if status.state == stateCreated {
		if cause := a.checkNewNode(ahead, status.token); cause != nil {
			if _, err := a.t.deleteNode(); err != nil {
				return fmt.Errorf("zklock: %w while deleting a refused lock node: %v", errNoReply, err)
			}
			return cause
		}
	}
	if admits(ahead, a.kind) {
		return nil
	}
	return a.wait(ahead)
}

func (a *acquisition) checkNewNode(ahead []*node, token int64) error {
	switch {
	case token >= maxToken:
		return problem(ProblemToken, nil, fmt.Sprintf("transaction %#x", token))
	case !a.req.Enqueue && !admits(ahead, a.kind):
		return errChanged // the parent was recreated and reached the same version
	}
	return a.checkCompatible(ahead)
}

// wait watches the nodes that block the owner, and returns the refusal.
func (a *acquisition) wait(ahead []*node) error {
	// The holder is identified first, while it is still likely to exist.
	refusal := a.refuse(ahead, true)
	if !errors.Is(refusal, driver.ErrHeld) {
		return refusal
	}
	a.b.mu.Lock()
	if a.t.node == nil {
		a.b.mu.Unlock()
		return errChanged
	}
	a.t.state = stateWaiting
	a.t.stopWaiting()
	a.b.mu.Unlock()
	nodes := blockers(ahead, a.kind)
	err := pipeline(a.ctx, len(nodes), func(i int) error {
		_, err := a.s.watchNode(a.req.Key, nodes[i], a.t) // a missing node wakes the owner
		return err
	})
	return cmp.Or(err, refusal)
}

// refuse returns a [driver.HeldError] that names the first node that still exists.
func (a *acquisition) refuse(ahead []*node, queued bool) error {
	for ; !admits(ahead, a.kind); ahead = ahead[1:] {
		token, err := a.s.tokenOf(a.req.Key, ahead[0])
		if err := cmp.Or(err, a.ctx.Err()); err != nil {
			return err
		}
		if token == 0 {
			continue
		}
		held := &driver.HeldError{Holder: ahead[0].owner, Token: token}
		if queued {
			held.Position = len(ahead) - tickets.Holders(ahead) + 1
		}
		return held
	}
	return errChanged
}

// tokenOf returns a node's token, or 0 if it does not exist.
func (s *session) tokenOf(key string, n *node) (int64, error) {
	s.b.mu.Lock()
	if t := s.ticketOf(key, n); t != nil {
		defer s.b.mu.Unlock()
		return t.token, nil
	}
	s.b.mu.Unlock()
	return s.watchNode(key, n, nil)
}
