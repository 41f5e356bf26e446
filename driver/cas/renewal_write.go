package cas

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/intent"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// errUnchecked reports a renewal record that may have been written despite a conflict.
var errUnchecked = errors.New("the outcome of a conflicting write is unknown")

// readKey reads the key's record beside the writer.
func (k *key) readKey(ctx context.Context) (*view, error) {
	v, err := k.b.read(ctx, k.name, k.b.cachedView(k.name))
	if err == nil {
		k.observe(v, v.asked)
	}
	return v, err
}

// renewApart serves a call by writing the renewal record. At the same time it reads the key's
// record, which shows a forced release, unless the writer does. The requests
// outlast the call, because a late success still keeps the grant for the retry.
func (k *key) renewApart(c *call, r renewal) {
	b := k.b
	purpose, _ := intent.Of(c.ctx)
	purpose.Urgent, purpose.Repeats = true, r.hold.writing
	ctx, cancel := context.WithTimeout(intent.With(context.WithoutCancel(c.ctx), purpose), r.hold.valid-b.now())
	defer cancel()
	defer context.AfterFunc(b.tasks.Context(), cancel)()

	since := c.made
	if !r.grant.covered() {
		since = max(since, r.from.seen+1) // the view that lacks the cover will not do
	}
	reading := make(chan response[*view], 1)
	if !r.isRead {
		go func() { reading <- respond(ctx, b, k.readKey) }()
	}
	written := respond(ctx, b, func(ctx context.Context) (*view, error) { return k.writeRenewal(ctx, c, r) })
	if r.isRead {
		reading <- k.viewSince(ctx, since)
	}
	read := <-reading

	b.mu.Lock()
	defer b.mu.Unlock()
	k.markWriting(r.id, time.Time{})
	defer k.resumeRenewals()
	if written.err != nil || read.err != nil || !r.counts(written.value, read.value) {
		c.writtenApart = !storeerr.HadNoEffect(written.err)
		k.failRenewal(c)
		return
	}
	k.finishRenewal(c, r, written.value.asked)
}

// viewSince returns a view that was the latest at this time or later. It prefers the writer's
// read to its own, which would queue behind that on a single connection.
func (k *key) viewSince(ctx context.Context, since time.Duration) response[*view] {
	k.b.mu.Lock()
	if reading := k.reading; reading != nil && k.current < since {
		k.b.mu.Unlock()
		select {
		case <-reading:
		case <-ctx.Done():
		}
		k.b.mu.Lock()
	}
	v, current := k.view, k.current
	k.b.mu.Unlock()
	if current >= since {
		return response[*view]{value: v}
	}
	return respond(ctx, k.b, k.readKey)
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

// markWriting sets hold.writing. The mutex is held.
func (k *key) markWriting(id grantID, since time.Time) {
	if h, ok := k.holds[id]; ok {
		h.writing = since
		k.holds[id] = h
	}
}

// writeRenewal writes a renewal record, and returns its view. A conflict comes from an earlier
// renewal of the same grant, whose response is late or lost, or from a copy of this write.
func (k *key) writeRenewal(ctx context.Context, c *call, r renewal) (*view, error) {
	for conflicted := false; ; conflicted = true {
		previous := k.b.cachedRenewal(k.name, r.id)
		v, err := k.putRenewal(ctx, r, previous)
		if conflicted && storeerr.HadNoEffect(err) {
			return nil, errUnchecked
		}
		if !errors.Is(err, ErrConflict) || c.ctx.Err() != nil {
			return v, err
		}
		if k.b.cachedRenewal(k.name, r.id) != previous {
			continue
		}
		if err := k.b.readRenewals(ctx, k.name, []grantID{r.id}); err != nil {
			return nil, errUnchecked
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

// finishRenewal serves a call whose renewal record was sent at this time. The mutex is held.
func (k *key) finishRenewal(c *call, r renewal, sent time.Duration) {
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
