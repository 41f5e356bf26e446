package history

import (
	"cmp"
	"math"
	"slices"
	"time"
)

const (
	// longHold is the duration from which a hold is always listed.
	longHold = time.Second
	// burstTime is for how long an unused rate accumulates.
	burstTime = 20 * time.Second

	maxQueued = 20_000 // ends and amendments
	maxOpen   = 50_000 // each of the unwritten and the written starts
	maxSpare  = 1024
)

// The priorities of queued records. A full buffer drops the lowest first.
const (
	routine  = iota // a short, released hold
	notable         // a long hold, the end of a written start, or an amendment
	abnormal        // an abnormal end
	priorities
)

// buffer holds what a recorder has not written yet. It does no I/O.
type buffer struct {
	unwritten map[ID]*openHold
	written   map[ID]*Hold  // the open holds that the journal has
	untracked bool          // the journal has open holds that did not fit into written
	leastTTL  time.Duration // no open hold that the journal has is shorter
	spare     []*openHold
	queues    [priorities][]Hold
	gaps      gapList
	limit     rateLimit
	// missedEnd is the earliest dropped end of a hold that may be open in the journal.
	missedEnd time.Time
	// early has the holds whose loss was observed without a start, in two generations.
	early [2]map[ID]bool

	counted, dropped int64
}

type openHold struct {
	Hold
	listed  bool      // otherwise it is counted if it is released soon
	noticed time.Time // when takeStarts first passed it over
}

func newBuffer(rate int) buffer {
	return buffer{
		unwritten: map[ID]*openHold{}, written: map[ID]*Hold{}, leastTTL: math.MaxInt64,
		limit: rateLimit{cost: time.Second / time.Duration(rate)},
	}
}

// start records an open hold. With list set, the rate does not apply.
func (b *buffer) start(h *Hold, list bool) {
	if h.Start.IsZero() {
		h.Start = time.Now()
	}
	h.Outcome, h.End = Held, time.Time{}
	id := h.id()
	if !h.Expires.IsZero() || b.early[0][id] || b.early[1][id] { // no end will follow
		b.forget(h)
		b.enqueue(h, notable)
		return
	}
	if _, ok := b.written[id]; ok || b.unwritten[id] != nil {
		return
	}
	if len(b.unwritten) >= maxOpen {
		b.dropped++
		b.gaps.extend(GapDropped, h.Start, h.Start, 0) // its end can still list it
		return
	}
	var open *openHold
	if last := len(b.spare) - 1; last >= 0 {
		open, b.spare = b.spare[last], b.spare[:last]
	} else {
		open = new(openHold)
	}
	open.Hold, open.listed = *h, list || b.limit.allow(h.Start)
	b.unwritten[id] = open
}

func (b *buffer) end(h *Hold) {
	if h.End.IsZero() {
		h.End = time.Now()
	}
	if h.Outcome == "" || h.Outcome == Held {
		h.Outcome = Released
	}
	unwritten, listed := b.forget(h)
	switch {
	case h.Abnormal():
		b.enqueue(h, abnormal)
	case !unwritten || h.Outcome != Released || h.End.Sub(h.Start) >= longHold:
		b.enqueue(h, notable)
	case listed:
		b.enqueue(h, routine)
	default:
		b.counted++
		b.gaps.extend(GapCounted, h.Start, h.End, 1)
	}
}

// forget stops tracking an open hold. If its start is unwritten, it completes h from it.
func (b *buffer) forget(h *Hold) (unwritten, listed bool) {
	id := h.id()
	open := b.unwritten[id]
	if open == nil {
		delete(b.written, id)
		return false, false
	}
	delete(b.unwritten, id)
	h.Start, h.StartUnknown, h.Mode, h.Planned = open.Start, open.StartUnknown, open.Mode, h.Planned || open.Planned
	h.Label, h.Client = cmp.Or(h.Label, open.Label), cmp.Or(h.Client, open.Client)
	h.Permits, h.TTL, h.Waited = max(h.Permits, open.Permits), max(h.TTL, open.TTL), max(h.Waited, open.Waited)
	listed = open.listed
	if *open = (openHold{}); len(b.spare) < maxSpare {
		b.spare = append(b.spare, open)
	}
	return true, listed
}

func (b *buffer) amend(h *Hold) {
	if open := b.unwritten[h.id()]; open != nil {
		open.listed = true
	}
	h.Outcome, h.Start, h.End = "", time.Time{}, time.Now()
	b.enqueue(h, notable)
}

// extendTTL records the TTL of an open hold if it has grown.
func (b *buffer) extendTTL(h *Hold) {
	id := h.id()
	if open := b.unwritten[id]; open != nil {
		open.TTL = max(open.TTL, h.TTL)
	} else if written := b.written[id]; written != nil && h.TTL > written.TTL {
		written.TTL = h.TTL
		b.amend(h)
	}
}

// expectLateStart prepares for a start that is reported after its end.
func (b *buffer) expectLateStart(id ID) {
	if _, ok := b.written[id]; ok || b.unwritten[id] != nil {
		return
	}
	if b.early[0] == nil || len(b.early[0]) >= maxSpare {
		b.early = [2]map[ID]bool{{}, b.early[0]}
	}
	b.early[0][id] = true
}

func (b *buffer) queued() int {
	return len(b.queues[routine]) + len(b.queues[notable]) + len(b.queues[abnormal])
}

func (b *buffer) enqueue(h *Hold, priority int) {
	if h.ExitStatus != nil {
		h.ExitStatus = new(*h.ExitStatus)
	}
	if b.queued() >= maxQueued {
		lowest := slices.IndexFunc(b.queues[:priority], func(q []Hold) bool { return len(q) > 0 })
		if lowest < 0 {
			b.drop(h, priority)
			return
		}
		last := len(b.queues[lowest]) - 1
		b.drop(&b.queues[lowest][last], lowest)
		b.queues[lowest] = slices.Delete(b.queues[lowest], last, last+1)
	}
	b.queues[priority] = append(b.queues[priority], *h)
}

func (b *buffer) drop(h *Hold, priority int) {
	b.dropped++
	to := cmp.Or(h.End, h.Expires, h.Start)
	from := cmp.Or(h.Start, to)
	if h.Outcome == "" {
		b.gaps.extend(GapDropped, from, to, 0)
		return
	}
	b.gaps.extend(GapDropped, from, to, 1)
	if priority != routine && (b.missedEnd.IsZero() || from.Before(b.missedEnd)) {
		b.missedEnd = from
	}
}

// takeQueued removes the ends and amendments, the most important first.
func (b *buffer) takeQueued() []Hold {
	holds := slices.Concat(b.queues[abnormal], b.queues[notable], b.queues[routine])
	b.queues = [priorities][]Hold{}
	return holds
}

// takeStarts removes the starts that are within the rate, or have turned out to be long.
func (b *buffer) takeStarts(now time.Time, all bool) (holds []Hold) {
	for id, open := range b.unwritten {
		open.noticed = cmp.Or(open.noticed, now)
		if all || open.listed || now.Sub(open.noticed) >= longHold {
			holds = append(holds, open.Hold)
			delete(b.unwritten, id)
			b.markWritten(&open.Hold)
		}
	}
	return holds
}

func (b *buffer) markWritten(h *Hold) {
	b.leastTTL = min(b.leastTTL, cmp.Or(h.TTL, math.MaxInt64))
	if len(b.written) < maxOpen {
		b.written[h.id()] = new(*h)
	} else {
		b.untracked = true
	}
}

func (b *buffer) writtenHolds() (holds []Hold) {
	for _, written := range b.written {
		h := *written
		h.Outcome, h.End = Held, time.Time{}
		holds = append(holds, h)
	}
	return holds
}

// shortestTTL returns a lower bound of the written holds' TTLs, which is exact if they are few.
func (b *buffer) shortestTTL() time.Duration {
	if len(b.written) <= maxBatch && !b.untracked {
		b.leastTTL = math.MaxInt64
		for _, h := range b.written {
			b.leastTTL = min(b.leastTTL, cmp.Or(h.TTL, math.MaxInt64))
		}
	}
	return b.leastTTL
}

// openIDs returns the holds that are known to be open.
func (b *buffer) openIDs() map[ID]bool {
	ids := make(map[ID]bool, len(b.written)+len(b.unwritten))
	for id := range b.written {
		ids[id] = true
	}
	for id := range b.unwritten {
		ids[id] = true
	}
	return ids
}

// rateLimit is a token bucket that runs on the holds' own times, so that a log which is
// applied late is limited as it would have been at the time.
type rateLimit struct {
	cost   time.Duration
	credit time.Duration
	last   time.Time
}

func (l *rateLimit) allow(now time.Time) bool {
	if elapsed := now.Sub(l.last); elapsed > 0 {
		l.credit, l.last = min(l.credit+min(elapsed, burstTime), burstTime), now
	} else if elapsed < -burstTime { // the clock was set back
		l.last = now
	}
	if l.credit < l.cost {
		return false
	}
	l.credit -= l.cost
	return true
}
