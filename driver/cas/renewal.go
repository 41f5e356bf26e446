package cas

import (
	"slices"
	"time"
)

// All holders and waiters of a key write its record, and only one write succeeds per round
// trip. A holder that cannot wait for its turn renews apart: it writes a renewal record, which
// belongs to its grant alone. The confirmation of a hand-over can be written there too.
// This file decides when to do so, and renewal_write.go sends the requests.

// renewalWait returns how long a renewal may compete for the key's record.
func renewalWait(ttl time.Duration) time.Duration { return ttl / 16 }

// apartState says whether a call has tried to renew apart, which it does at most once.
type apartState uint8

const (
	apartUntried apartState = iota
	apartRunning
	apartFailed
)

// renewal is one try to renew a grant apart.
type renewal struct {
	grant entry
	id    grantID
	from  *view
	hold  hold
	// isRead means that the writer reads the key's record after the call was made.
	isRead bool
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
	r.isRead = k.lastRead >= c.made || k.superseded == v.version && k.isPending(c)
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

// startRenewal starts a call that may renew a grant. Unless it renews apart at once, it does
// so if the writer turns out to be too slow. The mutex is held.
func (k *key) startRenewal(c *call) {
	r, _ := k.planRenewal(c)
	if wait := time.Until(r.hold.writing.Add(min(k.b.patience(), c.ttl/3))); wait > 0 {
		// The response to an earlier renewal is not overdue yet. A second write would conflict with it.
		k.deferred = append(k.deferred, c)
		c.timer = time.AfterFunc(wait, func() {
			k.b.mu.Lock()
			defer k.b.mu.Unlock()
			k.resumeRenewals()
		})
		return
	}
	if k.divert(c) {
		return
	}
	k.enqueue(c)
	c.timer = time.AfterFunc(renewalWait(c.ttl), func() { k.overtakeWriter(c) })
}

// resumeRenewals starts the deferred calls again. The oldest goes first, because the later
// ones are its repeats, whose callers may not wait for a response. The mutex is held.
func (k *key) resumeRenewals() {
	calls := k.deferred
	k.deferred = nil
	for _, c := range calls {
		c.timer.Stop()
		if !c.ended {
			k.startRenewal(c)
		}
	}
}

// divert takes a call away from the writer if the key's clients would need too long to write
// in turn, and reports whether it did. If the renewal apart fails, the writer gets the call back.
// If it hangs, the writer gets the manager's next one. The mutex is held.
func (k *key) divert(c *call) bool {
	if c.ttl == 0 || c.apart == apartFailed {
		return false
	}
	r, possible := k.planRenewal(c)
	if !possible || time.Duration(k.otherClients())*k.b.responses.Slowest() <= renewalWait(c.ttl) {
		return false
	}
	if c.apart == apartUntried {
		if !r.hold.writing.IsZero() {
			return false
		}
		k.startApart(c, r)
	}
	k.remove([]*call{c})
	return true
}

// otherClients counts the key's other holders and waiters by client. The mutex is held.
func (k *key) otherClients() int { return otherClients(k.b.id, k.view.Grants, k.view.Tickets) }

// failRenewal leaves a call to the writer. The mutex is held.
func (k *key) failRenewal(c *call) {
	c.apart = apartFailed
	if !c.ended && !k.isPending(c) {
		k.enqueue(c)
	}
}

// overtakeWriter renews apart as soon as that is possible, unless the writer serves the call first.
func (k *key) overtakeWriter(c *call) {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	c.overdue = true
	k.renewOverdue()
}

// renewOverdue renews apart for the writer's overdue calls, if a rival stands in their way.
// It follows everything that can make this possible. The mutex is held.
func (k *key) renewOverdue() {
	for _, c := range k.calls {
		if !c.overdue || c.apart != apartUntried {
			continue
		}
		r, possible := k.planRenewal(c)
		if possible && (k.superseded == k.view.version || k.otherClients() > 0) {
			k.startApart(c, r)
		}
	}
}

// startApart starts renewApart. The mutex is held.
func (k *key) startApart(c *call, r renewal) {
	c.apart, c.sent = apartRunning, true
	c.writtenApart = true
	k.markWriting(r.id, time.Now())
	k.b.tasks.Go(func() { k.renewApart(c, r) })
}
