package history

import "time"

const (
	// replaySkew is by how much an entry's time may differ when it is replayed. An entry
	// with an old index and a later time belongs to a new log.
	replaySkew = time.Second
	// recentStart is the age up to which an open hold may have been unwritten at a crash.
	recentStart = 10 * time.Second
)

// replay is a recorder's place in a replicated log.
type replay struct {
	stored  Position  // where the previous process stopped; zero until the journal is open
	first   Position  // the first that this process saw
	applied Position  // the last
	jump    *jump     // not yet written
	current time.Time // the last argument of CaughtUp
}

// jump is a restored state. The journal may have missed the entries before it.
type jump struct {
	from, to Position
	open     []Hold
	first    bool // the log begins there, so nothing was missed
}

// includes reports whether a log that has reached p contains the entry.
func (p Position) includes(entry Position) bool {
	return entry.Index != 0 && entry.Index <= p.Index && entry.Time.Sub(p.Time) <= replaySkew
}

// reached returns the last entry that has been recorded, by this process or the previous one.
func (l *replay) reached() Position {
	if l.applied.Index > l.stored.Index {
		return l.applied
	}
	return l.stored
}

func (l *replay) replaying() bool { return l.applied.Index != 0 && l.applied.Index < l.stored.Index }

// advance moves to an entry, and reports whether the previous process has recorded it.
func (l *replay) advance(pos Position) (recorded bool) {
	if l.first.Index == 0 {
		l.first = pos
	}
	l.applied = pos
	l.detectNewLog(pos)
	return l.stored.includes(pos)
}

// detectNewLog forgets the stored position if the log has started over, as it does when a
// cluster is replaced.
func (l *replay) detectNewLog(pos Position) {
	if pos.Index == 0 || pos.Index > l.stored.Index || l.stored.includes(pos) {
		return
	}
	if l.jump == nil {
		l.jump = &jump{to: pos}
	}
	l.jump.from, l.stored = Position{Time: l.stored.Time}, Position{}
}

// Apply records the changes that one entry of a replicated log made, in order. A hold whose
// outcome is Held or empty starts, and any other ends. The position is stored with the
// records, and a later recorder with the same [Options.Name] skips the entries up to it.
//
// Call [Recorder.Flush] before a replay, so that the stored position is known. Otherwise
// the number of holds in a gap may become unknown.
func (r *Recorder) Apply(pos Position, holds []Hold) {
	if !r.lock() {
		return
	}
	defer r.unlock()
	recorded := r.log.advance(pos)
	for _, h := range holds {
		switch starts := h.Outcome == Held || h.Outcome == ""; {
		case starts && recorded && len(r.buf.unwritten) >= maxOpen:
			r.buf.markWritten(&h)
		case starts:
			// The journal may or may not have a replayed start, so it cannot be counted.
			r.buf.start(&h, recorded)
		case recorded:
			r.buf.forget(&h)
		default:
			r.buf.end(&h)
		}
	}
}

// Begin records that a new log begins at pos, without holds. If the journal has open holds
// of an earlier log, they end as [Unknown]. Call it before Apply for that entry.
func (r *Recorder) Begin(pos Position) {
	if !r.lock() {
		return
	}
	defer r.unlock()
	if r.log.jump == nil {
		r.log.jump = &jump{to: pos, first: true}
	}
}

// CaughtUp records that all entries committed before t have been applied. Without it, the time
// since the last entry is a [GapOffline], because the node may be cut off from the log. Call it
// at least every [MaxHeartbeat].
func (r *Recorder) CaughtUp(t time.Time) {
	if r.lock() {
		defer r.unlock()
		r.log.current = later(r.log.current, t)
	}
}

// Restore records that the store's state was replaced by that at pos, in which the given
// holds are open. The recorder keeps the slice.
//
// If the journal has not reached pos, the time in between becomes a [GapOffline], and its
// other open holds end as [Unknown]. A recorder without a log passes the index 0 when it
// starts, to end the holds of its previous process.
func (r *Recorder) Restore(pos Position, open []Hold) {
	if !r.lock() {
		return
	}
	defer r.unlock()
	j := &jump{from: r.log.applied, to: pos, open: open}
	if earlier := r.log.jump; earlier != nil {
		j.from = earlier.from
	}
	r.log.jump = j
	r.log.advance(pos)

	stillOpen := map[ID]bool{}
	for i := range open {
		if id := open[i].id(); r.buf.unwritten[id] != nil {
			stillOpen[id] = true
		}
	}
	for id, missed := range r.buf.unwritten {
		if h := missed.Hold; !stillOpen[id] {
			h.Outcome, h.End = Unknown, later(h.Start, j.from.Time)
			r.buf.end(&h)
		} else {
			missed.listed = true
		}
	}
	clear(r.buf.written)
	r.buf.untracked = false
	for _, h := range open {
		if pos.Time.Sub(h.Start) < recentStart && len(r.buf.unwritten) < maxOpen {
			r.buf.start(&h, true)
		} else if !stillOpen[h.id()] {
			r.buf.markWritten(&h)
		}
	}
}

// resume takes the position that the previous process stored. The mutex is held.
func (r *Recorder) resume(stored Position) {
	r.log.stored = stored
	r.log.detectNewLog(r.log.first)
	if !r.log.stored.includes(r.log.first) || r.log.jump != nil && r.log.jump.to == r.log.applied {
		return
	}
	// Entries were recorded a second time.
	r.buf.gaps.discardUntil(stored.Time)
	for _, open := range r.buf.unwritten {
		open.listed = true
	}
	if r.buf.counted > 0 {
		r.buf.missedEnd = stored.Time
	}
}

// takeJump returns the restored state if the journal has missed entries before it.
func (l *replay) takeJump() *jump {
	j := l.jump
	if l.jump = nil; j == nil {
		return nil
	}
	if l.stored.Index > j.from.Index {
		j.from = l.stored
	}
	if j.to.Index == 0 { // the writer has no log any more
		l.stored = Position{}
	}
	if j.from.includes(j.to) {
		return nil
	}
	return j
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}
