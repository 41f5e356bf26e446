// Package state is the replicated state machine of raftlock. It is
// deterministic: it reads no clock, and no result depends on the order of a map.
// It adds log time, quotas, duplicate detection and snapshots to package lockrules.
package state

import (
	"errors"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
	"github.com/go-dlm/dlm/internal/backend/memtable"
)

var (
	// ErrCapacity refuses a request that would exceed the [Limits].
	ErrCapacity = fmt.Errorf("%w: the cluster is at capacity", driver.ErrNotApplied)
	// ErrRestoring refuses a request while grants are paused.
	ErrRestoring = fmt.Errorf("%w: grants are paused while an earlier cluster's leases run out", driver.ErrNotApplied)
	// ErrStaleTerm rejects an entry that was stamped in another term than the
	// one it was logged in. Its time could end leases early.
	ErrStaleTerm = errors.New("entry was stamped in an earlier term")
)

const maxToken = 1<<53 - 1

// Result is the response to one [Op].
type Result struct {
	Leases  []driver.Lease
	Removed []driver.HolderInfo // by ForceRelease
	// EndedAt, if not zero, says that the step was skipped because its owner
	// has released or withdrawn. A caller that still wants the key repeats the
	// step with this value in [Op.After]. Nobody repeats a delayed duplicate.
	EndedAt int64
	Err     error
}

// Event is a notification for one manager.
type Event struct {
	Manager string
	driver.Event
}

// Outcome is the effect of one [Entry].
type Outcome struct {
	Index   uint64
	Results []Result // one for each step
	Events  []Event
	Err     error // if not nil, the entry had no effect
}

// counters is the scalar state outside the table.
type counters struct {
	index       uint64        // of the last entry
	now         time.Duration // log time
	endings     int64         // number of the last ending
	pausedUntil time.Duration
	longestTTL  time.Duration // highest Limits.TTL so far
}

// Machine holds all locks. It is not safe for concurrent use.
type Machine struct {
	counters
	ended endedOwners
	table *memtable.Table
	holds *holdLog // nil unless RecordHolds was called

	// These belong to the entry that is being applied.
	limits Limits
	events []Event
}

// New returns an empty machine.
func New() *Machine {
	return &Machine{ended: endedOwners{latest: make(map[digest]ending)}, table: memtable.New()}
}

// Apply applies a valid entry that the log holds at this index and term.
func (m *Machine) Apply(index, term uint64, e *Entry) Outcome {
	m.index = index
	if e.Term != term {
		return Outcome{Index: index, Err: ErrStaleTerm}
	}
	m.limits, m.events = e.Limits, nil
	m.longestTTL = max(m.longestTTL, e.Limits.TTL)
	m.now = max(m.now, e.Time)
	m.table.Expire(m.now)
	step := &lockrules.Step{Table: m.table, Now: m.now, Quota: m, Notify: m.notify}
	if m.holds != nil {
		step.Observer = m.holds
	}
	results := make([]Result, len(e.Ops))
	for i := range e.Ops {
		if m.holds != nil {
			m.holds.noteOp(&e.Ops[i])
		}
		results[i] = m.applyOp(step, &e.Ops[i])
	}
	m.ended.trim(m.now)
	return Outcome{Index: index, Results: results, Events: m.events}
}

func (m *Machine) notify(manager string, e driver.Event) {
	m.events = append(m.events, Event{Manager: manager, Event: e})
}

func (m *Machine) checkTTL(ttl time.Duration) error {
	if ttl > m.limits.TTL {
		return invalidf("TTL is %v, and the cluster's maximum TTL is %v", ttl, m.limits.TTL)
	}
	return nil
}

// CheckGrants implements [lockrules.Quota].
func (m *Machine) CheckGrants(n int) error {
	switch {
	case n == 0:
		return nil
	case m.now < m.pausedUntil:
		return fmt.Errorf("%w, for another %v", ErrRestoring, (m.pausedUntil - m.now).Round(time.Millisecond))
	case m.table.Size().Grants+n > m.limits.Locks:
		return fmt.Errorf("%w: the limit is %d locks", ErrCapacity, m.limits.Locks)
	case m.table.LastToken > maxToken-int64(n):
		return fmt.Errorf("%w: fencing tokens have reached 2^53", ErrCapacity)
	}
	return nil
}

// CheckWaiters implements [lockrules.Quota].
func (m *Machine) CheckWaiters(n int) error {
	if m.table.Size().Tickets+n > m.limits.Waiters {
		return fmt.Errorf("%w: the limit is %d waiters", ErrCapacity, m.limits.Waiters)
	}
	return nil
}
