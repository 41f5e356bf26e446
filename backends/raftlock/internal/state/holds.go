package state

import (
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/backend/holdend"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// Changes is what one entry means for the lock history. The next entry reuses its slices.
type Changes struct {
	// Holds has the starts and ends, in order.
	Holds []history.Hold
	// Amendments add to the records of holds.
	Amendments []history.Hold
	// Paused is what remains of a pause for another cluster's leases.
	Paused time.Duration
	// First is set for the entry that initialized the cluster.
	First bool
}

// holdLog turns the changes of the table into records. Nothing in it affects the
// state, and no snapshot has it.
type holdLog struct {
	machine *Machine

	// By token. They lack the grants that came from a snapshot.
	starts      map[int64]holdStart
	unconfirmed map[int64]bool // handed over, and not renewed since
	planned     map[int64]bool // meant to expire
	cutOff      map[int64]bool // open during an outage, and not renewed since

	// These belong to the entry that is being applied.
	wall     time.Time // at the machine's log time
	forcedBy string
	changes  Changes
}

type holdStart struct {
	unixNano int64
	waited   time.Duration
	mode     driver.Mode
}

// RecordHolds is [Machine.Apply], and also returns the entry's changes. wall is the wall
// clock time of the entry. Once a machine has used it, it must use it for all entries.
func (m *Machine) RecordHolds(index, term uint64, e *Entry, wall time.Time) (Outcome, Changes) {
	if m.holds == nil {
		m.holds = &holdLog{
			machine: m, starts: make(map[int64]holdStart),
			unconfirmed: make(map[int64]bool), planned: make(map[int64]bool), cutOff: make(map[int64]bool),
		}
		m.table.OnExpiry = m.holds.expired
	}
	l, lastToken := m.holds, m.table.LastToken
	l.wall, l.changes = wall, Changes{Holds: reuse(l.changes.Holds), Amendments: reuse(l.changes.Amendments)}
	outcome := m.Apply(index, term, e)
	l.changes.First = lastToken == 0 && m.table.LastToken != 0
	l.changes.Paused = max(m.pausedUntil-m.now, 0)
	return outcome, l.changes
}

// NoteOutage records that the cluster has served nobody since the last entry, and reports
// whether any key was held. Such a holder may have finished and failed to release, so the
// expiry of its lease is only presumed to be its end. Call it after [Machine.RecordHolds].
func (m *Machine) NoteOutage() (held bool) {
	for r := range m.table.AllGrants() {
		m.holds.cutOff[r.ID], held = true, true
	}
	return held
}

// reuse empties a slice, but does not keep the memory of a mass expiry.
func reuse(holds []history.Hold) []history.Hold {
	if cap(holds) > 4096 {
		return nil
	}
	return holds[:0]
}

// OpenHolds returns the grants of a machine that came from a snapshot, and the wall
// clock time of that state. Snapshots have only log time, so it counts back from next,
// the entry that follows them at the time wall. Log time stands still without a leader,
// so the results may be late.
func (m *Machine) OpenHolds(next *Entry, wall time.Time) (at time.Time, open []history.Hold) {
	at = wall.Add(min(m.now-next.Time, 0))
	open = make([]history.Hold, 0, m.table.Size().Grants)
	for r := range m.table.AllGrants() {
		h := holdOf(r, history.Held)
		h.Start = at.Add(r.Since - m.now)
		open = append(open, h)
	}
	return at, open
}

func holdOf(r *lockrules.Record, outcome history.Outcome) history.Hold {
	return history.Hold{Key: r.Key, Token: r.ID, Owner: r.Owner, Mode: r.Mode, Permits: r.Limit, TTL: r.TTL, Outcome: outcome}
}

func (l *holdLog) Granted(r *lockrules.Record, waited time.Duration, handedOver bool) {
	l.starts[r.ID] = holdStart{l.wall.UnixNano(), waited, r.Mode}
	if handedOver {
		l.unconfirmed[r.ID] = true
	}
	h := holdOf(r, history.Held)
	h.Start, h.Waited = l.wall, waited
	l.changes.Holds = append(l.changes.Holds, h)
}

func (l *holdLog) Renewed(token int64) {
	delete(l.unconfirmed, token)
	delete(l.cutOff, token)
}

func (l *holdLog) Downgraded(r *lockrules.Record) {
	delete(l.unconfirmed, r.ID)
	l.changes.Amendments = append(l.changes.Amendments, history.Hold{Key: r.Key, Token: r.ID, Owner: r.Owner, Reason: holdend.Downgraded(l.wall)})
}

func (l *holdLog) Released(r *lockrules.Record, withdrawn bool) {
	if h := l.end(r, history.Released, l.wall); withdrawn {
		h.Reason = holdend.Withdrawn
	}
}

func (l *holdLog) Forced(r *lockrules.Record) { l.end(r, history.Forced, l.wall).ForcedBy = l.forcedBy }

func (l *holdLog) expired(r *lockrules.Record) {
	// Only a hand-over without a renewal ends before its TTL, which also shows in a snapshot.
	outcome, reason := holdend.Expiry(l.unconfirmed[r.ID] || r.Expires-r.Since < r.TTL, l.planned[r.ID])
	presumed := l.cutOff[r.ID] && outcome == history.Expired && !l.planned[r.ID]
	if presumed {
		reason = holdend.Outage
	}
	h := l.end(r, outcome, l.wall.Add(r.Expires-l.machine.now))
	h.Reason, h.Presumed = reason, presumed
}

func (l *holdLog) end(r *lockrules.Record, outcome history.Outcome, at time.Time) *history.Hold {
	h := holdOf(r, outcome)
	h.End, h.Planned = at, l.planned[r.ID]
	if start, ok := l.starts[r.ID]; ok {
		h.Start, h.Waited, h.Mode = time.Unix(0, start.unixNano), start.waited, start.mode
		if at.Before(h.Start) { // the leader's clock was set back, or is behind its predecessor's
			h.End = h.Start
		}
	}
	delete(l.starts, r.ID)
	delete(l.unconfirmed, r.ID)
	delete(l.planned, r.ID)
	delete(l.cutOff, r.ID)
	l.changes.Holds = append(l.changes.Holds, h)
	return &l.changes.Holds[len(l.changes.Holds)-1]
}

// noteOp reads what a step carries for the history, before the step is applied.
func (l *holdLog) noteOp(op *Op) {
	switch {
	case op.Kind == ForceRelease:
		l.forcedBy = op.Owner
	case op.Kind == Downgrade && op.Token == 0 && op.After > 0:
		l.report(op)
	}
}

// ReportOp returns the step for a holder's report: h.ExitStatus, h.Reason and
// h.Planned. It is a downgrade without a token, which fails without an effect in
// every release, and has the report in fields that a downgrade ignores.
func ReportOp(h history.Hold) Op {
	op := Op{Kind: Downgrade, After: h.Token, Request: driver.Request{Key: h.Key, Owner: h.Owner, Manager: h.Reason, Enqueue: h.Planned}}
	if h.ExitStatus != nil {
		op.Limit, op.From = 1, *h.ExitStatus
	}
	return op
}

// report reverses [ReportOp].
func (l *holdLog) report(op *Op) {
	h := history.Hold{Key: op.Key, Token: op.After, Owner: op.Owner, Reason: op.Manager, Planned: op.Enqueue}
	if op.Limit == 1 {
		h.ExitStatus = new(op.From)
	}
	if h.Planned && l.machine.table.Find(h.Key, h.Owner).HasToken(h.Token) {
		l.planned[h.Token] = true
	}
	l.changes.Amendments = append(l.changes.Amendments, h)
}
