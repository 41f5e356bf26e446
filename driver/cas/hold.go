package cas

import (
	"maps"
	"slices"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
)

// hold is what a client can rely on for one of its own grants. The deadlines of a view are
// late, which is safe for a rival. These are early, which is safe for the holder.
type hold struct {
	// No client that reads renewal records ends the grant before valid.
	valid time.Duration
	// No other client ends it before covered.
	covered time.Duration
	// renewed precedes this client's last renewal in the key's record.
	renewed time.Duration
	// writing is when an unanswered write of the renewal record was sent, or zero.
	writing time.Time
}

// earliestEnd returns when a duration that starts after from can end on another clock.
func earliestEnd(from, d time.Duration) time.Duration { return from + d - lease.DriftMargin(d) }

// setView makes v the key's view. The mutex is held.
func (k *key) setView(v *view) {
	previous := k.view
	k.view = v
	switch {
	case previous == nil, previous.Incarnation != v.Incarnation, previous.server != v.server, previous.newerThan(v):
		// The writes that the holds rely on may have been lost.
		clear(k.holds)
	case v.newerThan(previous):
		k.noteNewTimers(previous, v)
	}
	maps.DeleteFunc(k.holds, func(id grantID, _ hold) bool { return v.grantByID(id) == nil })
	maps.DeleteFunc(k.renewals, func(id grantID, _ *view) bool { return v.grantByID(id) == nil })
	k.wakeRenewals()
}

// noteSuperseded notes that a write has found a later version than v.
func (k *key) noteSuperseded(v *view) {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	k.superseded = v.version
	k.wakeRenewals()
}

// wakeRenewals wakes the calls that wait for a chance to renew apart. The mutex is held.
func (k *key) wakeRenewals() {
	if k.viewChanged != nil {
		close(k.viewChanged)
		k.viewChanged = nil
	}
}

// noteNewTimers extends the holds by the covers and hand-overs that other clients have
// written since the previous view. The mutex is held.
func (k *key) noteNewTimers(previous, v *view) {
	for i := range v.Grants {
		e := &v.Grants[i]
		if e.Client != k.b.id || !e.covered() {
			continue
		}
		id := v.idOf(e)
		before := previous.grantByID(id)
		h := k.holds[id]
		if before == nil || before.cover.Serial != e.cover.Serial {
			h.covered = max(h.covered, k.earliestEndOf(e.cover.timer))
		}
		if before == nil && e.Unconfirmed {
			h.valid = max(h.valid, k.earliestEndOf(e.timer))
		}
		k.setHold(id, h)
	}
}

// earliestEndOf returns when any client can end a timer that the previous view lacked.
// A rival counts either from its own first read of the timer, which follows k.current, or from
// the store's time of the write. That can be earlier, because a commit takes time.
func (k *key) earliestEndOf(t timer) time.Duration {
	end := earliestEnd(k.current, t.Left)
	if t.Due == 0 {
		return end
	}
	from, left := k.b.storeTime.until(time.Unix(0, t.Due))
	return min(end, earliestEnd(from, max(left-k.b.opts.ClockResolution, 0)))
}

// noteWrite extends the holds after the store has acknowledged v, which this client had
// made from an earlier view at the time made. The mutex is held.
func (k *key) noteWrite(from, v *view, made time.Duration) {
	for i := range v.Grants {
		e := &v.Grants[i]
		if e.Client != k.b.id {
			continue
		}
		id := v.idOf(e)
		h := k.holds[id]
		if before := from.grantByID(id); before == nil || before.Serial != e.Serial {
			h.valid = max(h.valid, earliestEnd(made, e.Left))
			h.renewed = made
		}
		if e.covered() {
			h.covered = max(h.covered, earliestEnd(made, e.cover.Left))
		}
		k.setHold(id, h)
	}
}

func (k *key) setHold(id grantID, h hold) {
	if k.holds == nil {
		k.holds = make(map[grantID]hold)
	}
	k.holds[id] = h
}

// grantByID returns a grant of the view, or nil.
func (v *view) grantByID(id grantID) *entry {
	i, found := slices.BinarySearchFunc(v.Grants, id.token, compareID)
	if !found || v.Incarnation != id.incarnation {
		return nil
	}
	return &v.Grants[i]
}
