package cas

import (
	"cmp"
	"context"
	"slices"
	"strconv"
	"sync"
	"time"
)

// This file has what a client does about the renewal records of other holders. It ends a
// covered grant only after a read of that record which it sent after the lease's known end.
// The holder counts only renewals that were acknowledged before that end, so the read sees them.

// grantID names a grant among all that its key has ever had.
type grantID struct {
	incarnation string
	token       int64
}

func (v *view) idOf(e *entry) grantID { return grantID{v.Incarnation, e.ID} }

// recordKey is the key of the grant's renewal record. The incarnation is random, so no lock has it.
func (id grantID) recordKey() string {
	return "~renewal/" + id.incarnation + "/" + strconv.FormatInt(id.token, 10)
}

// leaseEnd is what a client knows of the end of a grant.
type leaseEnd struct {
	at time.Duration
	// final means that the lease was not renewed beyond at in its renewal record.
	final bool
	// renewed means that the grant has a renewal record.
	renewed bool
}

// endOf combines a grant's timer with the last view of its renewal record.
func (b *Backend) endOf(name string, v *view, e *entry) leaseEnd {
	if !e.covered() {
		return leaseEnd{at: e.deadline, final: true}
	}
	end := leaseEnd{at: e.deadline}
	renewal := b.cachedRenewal(name, v.idOf(e))
	if renewal == nil {
		return end
	}
	for _, renewed := range renewal.Grants {
		end.at = max(end.at, renewed.deadline)
		end.renewed = true
	}
	end.final = renewal.asked >= end.at
	return end
}

// uncertainGrants returns the grants that will have ended at a time, unless their renewal
// records say otherwise. The function at returns that time for each grant.
func (b *Backend) uncertainGrants(name string, v *view, at func(*entry) time.Duration) (ids []grantID) {
	for i := range v.Grants {
		e := &v.Grants[i]
		if end := b.endOf(name, v, e); !end.final && end.at <= at(e) {
			ids = append(ids, v.idOf(e))
		}
	}
	return ids
}

// checkExpiries reads the renewal records of the grants that seem to have expired before an
// attempt's calls were made. It leaves out those on which no result depends, so that a holder
// among many needs no more requests than a sole one.
func (k *key) checkExpiries(a *attempt, v *view) error {
	if v.longestCover() == 0 {
		return nil
	}
	needsAll := slices.ContainsFunc(a.calls, func(c *call) bool {
		mayHandOver := c.ttl == 0 && len(v.Tickets) > 0
		return c.forced || !c.upkeep && (mayHandOver || !v.hasGrant(c.owner))
	})
	made := a.calls[len(a.calls)-1].made
	ids := k.b.uncertainGrants(k.name, v, func(e *entry) time.Duration {
		if needsAll || slices.ContainsFunc(a.calls, func(c *call) bool { return c.owner == e.Owner }) {
			return made
		}
		return longAgo
	})
	if len(ids) == 0 {
		return nil
	}
	_, err := send(a.ctx, k.b, repeater{overdue: k.overdue}, func(ctx context.Context) (struct{}, error) {
		return struct{}{}, k.b.readRenewals(ctx, k.name, ids)
	})
	return err
}

// readRenewals reads the renewal records of some grants of a key, and returns the first error.
func (b *Backend) readRenewals(ctx context.Context, name string, ids []grantID) (err error) {
	var mu sync.Mutex
	ctx = withSiblings(ctx, len(ids))
	forEach(ids, b.opts.Concurrency, slowRequest, func(id grantID) {
		r := respond(ctx, b, func(ctx context.Context) (*view, error) {
			return b.read(ctx, id.recordKey(), b.cachedRenewal(name, id))
		})
		if r.err == nil {
			b.cacheRenewal(name, id, r.value)
		}
		mu.Lock()
		defer mu.Unlock()
		err = cmp.Or(err, r.err)
	})
	return err
}

// cachedRenewal returns the last view of a renewal record, or nil.
func (b *Backend) cachedRenewal(name string, id grantID) *view {
	b.mu.Lock()
	defer b.mu.Unlock()
	if k := b.keys[name]; k != nil {
		return k.renewals[id]
	}
	return nil
}

func (b *Backend) cacheRenewal(name string, id grantID, v *view) {
	b.mu.Lock()
	defer b.mu.Unlock()
	k := b.ensureKey(name)
	if k.renewals == nil {
		k.renewals = make(map[grantID]*view)
	}
	if v.replaces(k.renewals[id]) {
		k.renewals[id] = v
	}
}
