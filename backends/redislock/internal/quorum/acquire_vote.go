package quorum

import (
	"cmp"
	"context"
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// The special ticket numbers of lua/rollback.lua.
const (
	removeTicket = 0
	keepTicket   = -1
)

// vote is one attempt to get a majority. It ends with a commit or a rollback on every
// node, including those that respond after the decision.
type vote struct {
	tally
	b      *Backend
	req    driver.Request
	owner  *owner
	timing schedule
	// number keeps a delayed commit or rollback from changing a later vote's grant.
	number   int64
	proposal int64
	took     time.Duration // until a majority responded
}

func (v *vote) run(ctx context.Context) (driver.Lease, error) {
	if err := takeSlot(ctx, v.owner.voting); err != nil {
		return driver.Lease{}, err
	}
	if err := takeSlot(ctx, v.b.voteSlots); err != nil {
		<-v.owner.voting
		return driver.Lease{}, err
	}
	if overtime := v.b.overtime(); overtime > 0 {
		return v.decideWithOvertime(ctx, overtime)
	}
	return v.decide(ctx)
}

func takeSlot(ctx context.Context, slots chan<- struct{}) error {
	select {
	case slots <- struct{}{}:
		return nil
	case <-ctx.Done():
		return storeerr.NotApplied(fmt.Errorf("redislock: waiting for earlier acquisitions: %w", server.NoResponse(ctx)))
	}
}

// decide holds the vote, and then frees the slots that run has taken.
func (v *vote) decide(ctx context.Context) (driver.Lease, error) {
	defer func() {
		<-v.b.voteSlots
		<-v.owner.voting
	}()
	v.collectBallots(ctx)
	token := v.winningToken()
	if token != 0 && v.commit(ctx, token) {
		lease := driver.Lease{Key: v.req.Key, Owner: v.req.Owner, Token: token, TTL: v.req.TTL}
		v.owner.recordLease(lease)
		return lease, nil
	}
	if v.owner.returnedToken() != 0 && v.refusals() < v.majority {
		v.rollBackRepeat(ctx)
		return driver.Lease{}, v.undecided(ctx)
	}
	v.rollBack(ctx)
	if !v.hasMajority() || token != 0 { // a failed commit does not show that the key is held
		return driver.Lease{}, v.undecided(ctx)
	}
	return driver.Lease{}, v.heldError()
}

func (v *vote) collectBallots(ctx context.Context) {
	b, opts := v.b, &v.b.opts
	v.number, v.proposal = b.lastVote.Add(1), b.clock.now()
	v.owner.lastVote.Store(v.number)
	v.majority, v.previous = b.majority, v.owner.returnedToken()
	call := b.ownerCall(acquireScript, v.owner.id,
		server.Micros(v.req.TTL), server.Channel(opts.Prefix, v.req.Manager), opts.retention(),
		server.TicketLifetime(v.req, opts.LivenessWindow), v.proposal, v.number, server.Micros(opts.quarantine()))
	var responders instances
	v.round = broadcast(ctx, b, v.timing, func(ctx context.Context, n *node) (ballot, error) {
		reply, err := n.do(ctx, call)
		if err != nil {
			return ballot{}, err
		}
		cast, err := readBallot(reply, &b.clock)
		if err != nil {
			return ballot{}, err
		}
		return cast, responders.claim(n, reply.Text())
	})
	v.waitWithoutGrace(ctx, func() bool { return v.hasMajority() || len(v.errs) >= v.majority })
	if v.hasMajority() {
		v.took = time.Since(v.started)
	}
	v.wait(ctx, v.decided)
}

// followUp calls f for each node that the vote may have changed, once its request there
// has ended. If the outcome is unknown, the ballot has the status unknown. It leaves out the
// nodes in skip.
func (v *vote) followUp(ctx context.Context, skip []int, f func(context.Context, *node, ballot) bool) *round[bool] {
	// Nodes that need no request respond at once, so the vote shows how long the others take.
	s := v.timing
	s.cleanup, s.grace, s.skip = true, s.grace+2*v.took, skip
	return broadcast(ctx, v.b, s, func(ctx context.Context, n *node) (bool, error) {
		r := v.results[n.index]
		if r.err != nil {
			r.value = ballot{status: unknown}
		}
		return !storeerr.HadNoEffect(r.err) && f(ctx, n, r.value), nil
	})
}

// commit reports whether a majority has stored the token. Every later majority then
// includes a node that issues a larger one.
func (v *vote) commit(ctx context.Context, token int64) bool {
	hasToken := func(b ballot) bool { return b.granted() && b.token == token }
	v.collectFinished()
	agreed := slices.DeleteFunc(slices.Clone(v.responded), func(i int) bool { return !hasToken(v.results[i].value) })
	if len(agreed) == len(v.results) {
		return true
	}
	r := v.followUp(ctx, agreed, func(ctx context.Context, n *node, b ballot) bool {
		switch {
		case hasToken(b):
			return true
		case b.status != refused:
			return n.succeeds(ctx, v.b.ownerCall(commitScript, v.owner.id, token, v.number)) && b.granted()
		case b.ticket != 0:
			v.rollBackOn(ctx, n, b, removeTicket)
		}
		return false
	})
	stored := func() bool { return len(agreed)+r.count(func(ok bool) bool { return ok }) >= v.majority }
	// Nodes that need no request make a majority at once, so the grace period begins later.
	r.waitWithoutGrace(ctx, func() bool { return stored() || v.followedUp(r) })
	r.wait(ctx, stored)
	return stored()
}

// rollBack removes the grants of a lost vote, and gives a waiter the same ticket number
// on all nodes. It waits only for the nodes that have responded to the vote, unless those
// disagree on the waiter's position.
func (v *vote) rollBack(ctx context.Context) {
	if v.req.Enqueue {
		v.wait(ctx, v.positionDecided)
	}
	common, agreed := cmp.Or(v.commonTicket(), v.proposal), v.hasMajority()
	r := v.followUp(ctx, nil, func(ctx context.Context, n *node, b ballot) bool {
		ticket := common
		switch {
		case !v.req.Enqueue, b.status == unknown:
			ticket = keepTicket
		case !agreed:
			ticket = cmp.Or(b.ticket, common) // a timeout must not cost the waiter its position
		}
		misplaced := v.req.Enqueue && b.ticket != 0 && b.ticket != ticket
		return (b.status != refused || misplaced) && v.rollBackOn(ctx, n, b, ticket)
	})
	r.wait(ctx, func() bool { return v.followedUp(r) })
}

// followedUp reports whether all nodes that responded to the vote have finished a follow-up.
func (v *vote) followedUp(r *round[bool]) bool {
	return !slices.ContainsFunc(v.responded, func(i int) bool { return !slices.Contains(r.responded, i) })
}

// rollBackRepeat ends an undecided vote of an owner that may still hold the lock. It
// removes only what this vote is known to have created.
func (v *vote) rollBackRepeat(ctx context.Context) {
	v.followUp(ctx, nil, func(ctx context.Context, n *node, b ballot) bool {
		created := b.status == grantedNow || b.status == refused && b.ticket != 0
		return created && v.rollBackOn(ctx, n, b, removeTicket)
	})
}

// rollBackOn reports whether the node responded. If it may keep a grant, the rollback
// is retried, but without the ticket, which may have changed by then.
func (v *vote) rollBackOn(ctx context.Context, n *node, b ballot, ticket int64) bool {
	_, err := n.do(ctx, v.rollbackCall(ticket))
	if err != nil && b.status != refused {
		v.b.retryLater(n, cleanup{call: v.rollbackCall(keepTicket)})
	}
	return err == nil
}

func (v *vote) rollbackCall(ticket int64) server.Call {
	opts := &v.b.opts
	return v.b.ownerCall(rollbackScript, v.owner.id, v.number, ticket,
		server.TicketLifetime(v.req, opts.LivenessWindow), server.Channel(opts.Prefix, v.req.Manager), opts.retention())
}
