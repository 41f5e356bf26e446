// Package state is the replicated state machine of raftlock. It is
// deterministic: it reads no clock, and no result depends on the order of a map.
// It implements the contract of package driver independently of memlock.
package state

import (
	"errors"
	"fmt"
	"time"

	"github.com/google/btree"

	"github.com/go-dlm/dlm/driver"
)

var (
	// ErrCapacity refuses a request that would exceed the [Limits].
	ErrCapacity = fmt.Errorf("%w: the cluster is at capacity", driver.ErrNotApplied)
	// ErrRestoring refuses a request while grants are paused.
	ErrRestoring = fmt.Errorf("%w: grants are paused after a restore", driver.ErrNotApplied)
	// ErrStaleTerm rejects an entry that was stamped in another term than the
	// one it was logged in. Its time could end leases early.
	ErrStaleTerm = errors.New("entry was stamped in an earlier term")
)

const (
	maxToken    = 1<<53 - 1
	btreeDegree = 32
)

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

// counters is the scalar part of the state.
type counters struct {
	index       uint64        // of the last entry
	now         time.Duration // log time
	token       int64         // last fencing token
	ticket      int64         // last ticket number
	endings     int64         // number of the last ending
	pausedUntil time.Duration
	longestTTL  time.Duration // highest Limits.TTL so far
}

// Machine holds all locks. It is not safe for concurrent use.
type Machine struct {
	counters
	ended endedOwners

	// Indexes over the records, maintained by insert and remove.
	keys     map[string]*keyState
	keyOrder *btree.BTreeG[string]
	owners   map[ownerKey]*record
	timers   *btree.BTreeG[*record]
	parties  map[string]sorted // live tickets
	grants   int

	// These belong to the entry that is being applied.
	limits Limits
	events []Event
}

// New returns an empty machine.
func New() *Machine {
	return &Machine{
		ended:    endedOwners{latest: make(map[digest]ending)},
		keys:     make(map[string]*keyState),
		keyOrder: btree.NewOrderedG[string](btreeDegree),
		owners:   make(map[ownerKey]*record),
		timers:   btree.NewG(btreeDegree, func(a, b *record) bool { return byDue(a, b) < 0 }),
		parties:  make(map[string]sorted),
	}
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
	m.expire()
	results := make([]Result, len(e.Ops))
	for i := range e.Ops {
		results[i] = m.applyOp(&e.Ops[i])
	}
	m.ended.trim(m.now)
	return Outcome{Index: index, Results: results, Events: m.events}
}

func (m *Machine) applyOp(op *Op) Result {
	switch op.Kind {
	case Acquire, Resize, AcquireAll:
		return m.applyAcquisition(op)
	case Restore, Initialize:
		if op.Kind == Restore || m.token == 0 {
			m.token = max(m.token, op.Token, 1)
			m.pausedUntil = max(m.pausedUntil, m.now+op.TTL)
		}
		return Result{}
	}
	k := m.openKey(op.Key)
	defer m.closeKey(k)
	switch op.Kind {
	case Extend:
		return Result{Err: m.extend(k, op)}
	case Release:
		return Result{Err: m.release(k, op)}
	case Downgrade:
		return Result{Err: m.downgrade(k, op)}
	default:
		return Result{Removed: m.forceRelease(k, op.Token)}
	}
}

// expire removes the records that are due. A live ticket lapses first.
func (m *Machine) expire() {
	for {
		r, ok := m.timers.Min()
		if !ok || r.due() > m.now {
			return
		}
		m.remove(r)
		if r.status == waiting {
			r.status = lapsed
			m.insert(r)
		}
		m.closeKey(r.key)
	}
}

func (m *Machine) checkTTL(ttl time.Duration) error {
	if ttl > m.limits.TTL {
		return invalidf("TTL is %v, and the cluster's maximum TTL is %v", ttl, m.limits.TTL)
	}
	return nil
}

// checkRoom returns why n more grants cannot be made now, or nil.
func (m *Machine) checkRoom(n int) error {
	switch {
	case n == 0:
		return nil
	case m.now < m.pausedUntil:
		return fmt.Errorf("%w, for another %v", ErrRestoring, (m.pausedUntil - m.now).Round(time.Millisecond))
	case m.grants+n > m.limits.Locks:
		return fmt.Errorf("%w: the limit is %d locks", ErrCapacity, m.limits.Locks)
	case m.token > maxToken-int64(n):
		return fmt.Errorf("%w: fencing tokens have reached 2^53", ErrCapacity)
	}
	return nil
}

// checkWaiters returns an error if the present tickets and n more exceed the limit.
func (m *Machine) checkWaiters(n int) error {
	if len(m.owners)-m.grants+n > m.limits.Waiters {
		return fmt.Errorf("%w: the limit is %d waiters", ErrCapacity, m.limits.Waiters)
	}
	return nil
}
