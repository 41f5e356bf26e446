package cas

import (
	"context"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/sharing"
)

// view is one version of a record, with its timers on this backend's clock. It does not
// change. A missing record has an empty version.
type view struct {
	state
	version, server string
	// The version was the latest at some time between asked and seen.
	asked, seen time.Duration
	// unfamiliar is set if this backend knows no earlier version of the record.
	unfamiliar bool
	// clockless is set if the store's clock does not tell the age of the leases.
	clockless bool
}

// read returns the latest view of a key. previous is an earlier one, or nil.
func (b *Backend) read(ctx context.Context, key string, previous *view) (*view, error) {
	asked := b.now()
	bound := b.clock.Bound()
	rec, err := b.store.Get(ctx, key)
	if err != nil {
		return nil, err
	}
	b.observeClock(bound, rec)
	rec.Key = key
	b.observeRead(rec, asked)
	return b.newView(rec, asked, previous)
}

// newView interprets a record that has just arrived. No deadline is earlier than the one
// that the timer's first writer set.
func (b *Backend) newView(rec Record, asked time.Duration, previous *view) (_ *view, err error) {
	v := &view{version: rec.Version, server: rec.Server, asked: asked, seen: b.now()}
	v.clockless = b.opts.IgnoreStoreClock || rec.Now.IsZero() || rec.Written.IsZero()
	if rec.Version == "" {
		return v, nil
	}
	if previous != nil && previous.version == rec.Version {
		v.state = previous.state
		b.judgeBlock(v, rec, previous)
		return v, nil
	}
	if v.state, err = decodeState(b.name, rec); err != nil {
		return nil, err
	}
	b.stamp(&v.state, rec.Written)
	known := make(map[string]time.Duration)
	if previous != nil {
		for _, t := range previous.timers() {
			known[t.Serial] = t.deadline
		}
	}
	for _, t := range v.timers() {
		t.deadline = v.seen + t.Left
		if deadline, ok := known[t.Serial]; ok {
			t.deadline = min(t.deadline, deadline)
		} else if t.Due != 0 && !rec.Now.IsZero() && (!b.opts.IgnoreStoreClock || v.marksTick(t)) {
			byStore := v.seen + time.Unix(0, t.Due).Sub(rec.Now) + b.opts.ClockSkew
			if previous != nil { // the timer started since then, whatever the store's clock says
				byStore = max(byStore, previous.asked+t.Left)
			}
			t.deadline = min(t.deadline, byStore)
		}
	}
	for i := range v.Grants {
		e := &v.Grants[i]
		_, timed := known[e.Serial]
		left := b.sparedAsOf(*e, rec.Written)
		if !timed && left > 0 {
			e.deadline = max(e.deadline, v.seen+left)
		}
	}
	b.judgeBlock(v, rec, previous)
	return v, nil
}

// marksTick reports whether a timer is that of a finished takeover run. Nobody works under
// such a grant, so the store's clock may always end it. Otherwise each new process would
// find the last run's mark, and skip the job.
func (v *view) marksTick(t *timer) bool {
	if len(v.Grants) != 1 || v.Grants[0].Serial != t.Serial {
		return false
	}
	e := v.Grants[0]
	return sharing.TickState(driver.HolderInfo{Owner: e.Owner, TTL: e.TTL, Remaining: e.Left}) == sharing.Finished
}

// stamp sets the ends of the timers by the store's clock, given its time of the write.
func (b *Backend) stamp(s *state, written time.Time) {
	if written.IsZero() {
		return
	}
	for _, t := range s.timers() {
		if t.Due == 0 && t.Serial != "" {
			t.Due = b.due(written, t.Left)
		}
	}
}

// newerThan reports whether v is a later version of the same record.
func (v *view) newerThan(other *view) bool {
	return v.Incarnation == other.Incarnation && v.Sequence > other.Sequence
}

// vacant reports whether all grants and tickets have ended.
func (v *view) vacant(now time.Duration) bool {
	return v.allEnded(func(t timer, extra time.Duration) bool { return t.deadline+extra <= now })
}

func (v *view) hasGrant(owner string) bool {
	return slices.ContainsFunc(v.Grants, func(e entry) bool { return e.Owner == owner })
}

func (v *view) hasTicket(owner string) bool {
	return slices.ContainsFunc(v.Tickets, func(e entry) bool { return e.Owner == owner })
}

// replaces reports whether v should replace a cached view, which may be nil. It does unless
// a later version arrived during its request.
func (v *view) replaces(cached *view) bool {
	return cached == nil || cached.seen < v.asked || !cached.newerThan(v)
}
