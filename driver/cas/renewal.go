package cas

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/intent"
)

// All holders and waiters of a key write its record, and only one write succeeds per round
// trip. A holder that cannot wait for its turn renews apart: it writes a renewal record, which
// belongs to its grant alone. The confirmation of a hand-over can be written there too.

// renewalWait returns how long a renewal may compete for the key's record.
func renewalWait(ttl time.Duration) time.Duration { return ttl / 16 }

// renewal is one try to renew a grant apart.
type renewal struct {
	grant entry
	id    grantID
	from  *view
	hold  hold
}

// planRenewal reports whether a call can be served by a renewal record. The mutex is held.
func (k *key) planRenewal(c *call) (renewal, bool) {
	v := k.view
	if v == nil {
		return renewal{}, false
	}
	i := slices.IndexFunc(v.Grants, c.onlyRenews)
	if i < 0 {
		return renewal{}, false
	}
	r := renewal{grant: v.Grants[i], id: v.idOf(&v.Grants[i]), from: v}
	r.hold = k.holds[r.id]
	if !r.grant.covered() && k.superseded == v.version && c.ttl <= maxCoveredTTL {
		// A write has lost to a newcomer's, which has probably covered the grant at some time after
		// its last renewal. Reading that first would cost a round trip, so counts checks it.
		r.hold.covered = earliestEnd(r.hold.renewed, coverLength(c.ttl))
	}
	now := k.b.now()
	return r, now < r.hold.valid && now+c.ttl <= r.hold.covered
}

// onlyRenews reports whether all that the call would do is to restart the timer of this grant.
func (c *call) onlyRenews(e entry) bool {
	if e.Owner != c.owner || e.TTL != c.ttl {
		return false
	}
	if c.renewal {
		return e.ID == c.token
	}
	return e.mode() == c.mode && (e.Limit > 1) == (c.limit > 1)
}

// startRenewal starts a call that may renew a grant. If the key's clients would take too long
// to write in turn, it renews apart. Otherwise it does so only if the writer turns out to be
// too slow. The mutex is held.
func (k *key) startRenewal(c *call) {
	r, possible := k.planRenewal(c)
	if possible && r.hold.writing.IsZero() && k.timeForAllClients() > renewalWait(c.ttl) {
		c.sent = true
		k.b.tasks.Go(func() {
			if !k.renewApart(c, r) {
				k.enqueueIfWanted(c)
			}
		})
		return
	}
	k.enqueue(c)
	c.returned = make(chan struct{})
	c.timer = time.AfterFunc(renewalWait(c.ttl), func() {
		k.b.tasks.Go(func() { k.overtakeWriter(c) })
	})
}

// timeForAllClients returns how long it takes until each of the key's other clients has
// written once. The mutex is held.
func (k *key) timeForAllClients() time.Duration {
	return time.Duration(otherClients(k.b.id, k.view.Grants, k.view.Tickets)) * k.b.responses.Slowest()
}

func (k *key) enqueueIfWanted(c *call) {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	if c.ctx.Err() == nil {
		k.enqueue(c)
	}
}

// overtakeWriter renews apart as soon as that is possible, unless the writer serves the call first.
func (k *key) overtakeWriter(c *call) {
	for {
		r, viewChanged := k.claimRenewal(c)
		if viewChanged == nil {
			k.renewApart(c, r)
			return
		}
		select {
		case <-viewChanged:
		case <-c.returned:
			return
		}
	}
}

// claimRenewal returns a plan, or else a channel that is closed when there may be one.
func (k *key) claimRenewal(c *call) (renewal, <-chan struct{}) {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	if r, possible := k.planRenewal(c); possible && k.isPending(c) {
		c.sent = true
		return r, nil
	}
	if k.viewChanged == nil {
		k.viewChanged = make(chan struct{})
	}
	return renewal{}, k.viewChanged
}

// readKey reads the key's record beside the writer.
func (k *key) readKey(ctx context.Context) (*view, error) {
	v, err := k.b.read(ctx, k.name, k.b.cachedView(k.name))
	if err == nil {
		k.observe(v, v.asked)
	}
	return v, err
}

// renewApart writes the renewal record and reports whether that has served the call. At the
// same time it reads the key's record, which shows a forced release. The requests outlast the
// call, because a late success still keeps the grant for the retry.
func (k *key) renewApart(c *call, r renewal) bool {
	b := k.b
	purpose, _ := intent.Of(c.ctx)
	purpose.Urgent, purpose.Repeats = true, r.hold.writing
	ctx, cancel := context.WithTimeout(intent.With(context.WithoutCancel(c.ctx), purpose), r.hold.valid-b.now())
	defer cancel()
	defer context.AfterFunc(b.tasks.Context(), cancel)()
	k.markWriting(r.id, time.Now())
	defer k.markWriting(r.id, time.Time{})

	reading := make(chan response[*view], 1)
	go func() { reading <- respond(ctx, b, k.readKey) }()
	written := respond(ctx, b, func(ctx context.Context) (*view, error) { return k.writeRenewal(ctx, c, r) })
	read := <-reading
	if written.err != nil || read.err != nil || !r.counts(written.value, read.value) {
		return false
	}
	k.finishRenewal(c, r, written.value.asked)
	return true
}

// counts reports whether a renewal has taken effect, given the two records.
func (r renewal) counts(written, read *view) bool {
	// After the lease's end, a rival may have read the renewal record and be about to take the key.
	inTime := written.seen < r.hold.valid
	// The cover was only read, so a failover could lose it. But it was written to the same
	// primary before the renewal was, and a replica that has acknowledged that has both.
	sameServer := read.server == r.from.server && (written.server == "" || written.server == r.from.server)
	grant := read.grantByID(r.id)
	coveredBefore := grant != nil && grant.covered() && grant.cover.since <= r.from.Sequence+1
	return inTime && sameServer && coveredBefore
}

func (k *key) markWriting(id grantID, since time.Time) {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	if h, ok := k.holds[id]; ok {
		h.writing = since
		k.holds[id] = h
	}
}

// writeRenewal writes a renewal record, and returns its view. A conflict comes from an earlier
// renewal of the same grant, whose response is late or lost.
func (k *key) writeRenewal(ctx context.Context, c *call, r renewal) (*view, error) {
	for {
		previous := k.b.cachedRenewal(k.name, r.id)
		v, err := k.putRenewal(ctx, r, previous)
		if !errors.Is(err, ErrConflict) || c.ctx.Err() != nil {
			return v, err
		}
		if k.b.cachedRenewal(k.name, r.id) != previous {
			continue
		}
		if err := k.b.readRenewals(ctx, k.name, []grantID{r.id}); err != nil {
			return nil, err
		}
	}
}

// putRenewal replaces a renewal record. It has the format of a key's record with one grant, so
// it is timed and swept by the same rules, also in older releases. previous may be nil.
func (k *key) putRenewal(ctx context.Context, r renewal, previous *view) (*view, error) {
	b := k.b
	if previous == nil {
		previous = new(view)
	}
	asked := b.now()
	left := r.grant.TTL
	for _, e := range previous.Grants {
		left = max(left, e.deadline-asked)
	}
	next := state{header: newHeader(), Renews: k.name, Incarnation: r.id.incarnation, Sequence: previous.Sequence + 1, LastToken: r.id.token}
	next.Grants = []entry{{
		Owner: r.grant.Owner, Client: b.id, ID: r.id.token, Limit: 1, TTL: r.grant.TTL, Span: left,
		timer: timer{Left: left, Serial: newID(), deadline: asked + left},
	}}
	info := driver.KeyInfo{Key: k.name, Limit: r.grant.Limit, Holders: []driver.HolderInfo{{
		Owner: r.grant.Owner, Token: r.id.token, Mode: r.grant.mode(), TTL: r.grant.TTL, Remaining: left,
	}}}
	rec, err := b.put(ctx, previous.version, Write{Key: r.id.recordKey(), Data: encodeState(next), ID: next.Write, Info: info, Holds: left})
	if err != nil {
		return nil, err
	}
	v := &view{state: next, version: rec.Version, server: rec.Server, asked: asked, seen: b.now()}
	b.cacheRenewal(k.name, r.id, v)
	return v, nil
}

// finishRenewal serves a call whose renewal record was sent at this time.
func (k *key) finishRenewal(c *call, r renewal, sent time.Duration) {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	if h, ok := k.holds[r.id]; ok {
		h.valid = max(h.valid, earliestEnd(sent, c.ttl))
		k.holds[r.id] = h
	}
	if k.isPending(c) {
		k.withdraw([]*call{c})
	}
	c.deliver(result{lease: driver.Lease{Key: k.name, Owner: c.owner, Token: r.id.token, TTL: c.ttl, Mode: r.grant.mode()}})
	if k.coverRunsLow(r) {
		k.b.tasks.Go(func() { k.restartCover(r) })
	}
}

// coverRunsLow reports whether a grant's cover allows only a few more renewals. The mutex is held.
func (k *key) coverRunsLow(r renewal) bool {
	h, ok := k.holds[r.id]
	ttl := r.grant.TTL
	return ok && h.covered-k.b.now() < ttl+(coverLength(ttl)-ttl)/3
}

// restartCover writes the key's record, unless another client does so first.
func (k *key) restartCover(r renewal) {
	ctx, cancel := context.WithTimeout(k.b.tasks.Context(), r.grant.TTL)
	defer cancel()
	// After a failure, the next renewal tries again.
	k.b.do(ctx, k.name, &call{owner: r.grant.Owner, granted: true, upkeep: true, apply: func(s *step) result {
		k.b.mu.Lock()
		defer k.b.mu.Unlock()
		s.changed = s.changed || k.coverRunsLow(r)
		return result{}
	}})
}
