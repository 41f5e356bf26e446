package state

import (
	"cmp"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
	"github.com/go-dlm/dlm/internal/backend/memtable"
)

// SnapshotMagic is the start of every snapshot.
const SnapshotMagic = "DLMS"

var snapshotFormat = wire.Format{Name: "dlm snapshot", Magic: SnapshotMagic, Version: 1}

// Snapshot is a copy of the whole state, independent of its machine.
type Snapshot struct {
	counters
	token, ticket int64              // the last ones issued
	records       []lockrules.Record // by due time
	ended         []ending
	leaderTTL     time.Duration // Limits.TTL of the last entry; not stored
}

// Snapshot copies the state of a machine that nothing else uses.
func (m *Machine) Snapshot() *Snapshot { return m.StartSnapshot(new(sync.Mutex)).Finish() }

// PendingSnapshot is a snapshot whose records have yet to be copied. Its machine
// may go on applying entries.
type PendingSnapshot struct {
	rest    Snapshot
	records *memtable.Copy
	guard   sync.Locker
}

// StartSnapshot fixes the state for a snapshot. guard is the machine's lock, which
// this call and those of the result take, each time briefly.
func (m *Machine) StartSnapshot(guard sync.Locker) *PendingSnapshot {
	guard.Lock()
	defer guard.Unlock()
	return &PendingSnapshot{records: m.table.StartCopy(), guard: guard, rest: Snapshot{
		counters: m.counters, token: m.table.LastToken, ticket: m.table.LastTicket,
		ended: slices.Clone(m.ended.history), leaderTTL: m.limits.TTL,
	}}
}

// Finish returns the state as of [Machine.StartSnapshot]. It may be called once.
func (p *PendingSnapshot) Finish() *Snapshot {
	s := p.rest
	s.records = p.records.Finish(p.guard)
	return &s
}

// Cancel drops the snapshot. It has no effect after Finish.
func (p *PendingSnapshot) Cancel() { p.records.Cancel(p.guard) }

// Encode returns the snapshot as it is stored.
func (s *Snapshot) Encode() []byte {
	// Growing the buffer would allocate several times its final size.
	const counterBytes, recordBytes, endingBytes = 128, 52, 36
	size := counterBytes + endingBytes*len(s.ended)
	for _, r := range s.records {
		size += recordBytes + len(r.Key) + len(r.Owner) + len(r.Manager) + len(r.Party)
	}
	return snapshotFormat.EncodeSized(size, s.layout)
}

// DecodeSnapshot reverses [Snapshot.Encode].
func DecodeSnapshot(data []byte) (*Snapshot, error) {
	s := new(Snapshot)
	return s, snapshotFormat.Decode(data, s.layout)
}

// Index returns the index of the last entry in the snapshot.
func (s *Snapshot) Index() uint64 { return s.index }

// LastToken returns the highest token issued before the snapshot.
func (s *Snapshot) LastToken() int64 { return s.token }

// LongestLease bounds how long a lease can outlive the cluster. That includes
// the leases of a predecessor that the cluster was still waiting out.
func (s *Snapshot) LongestLease() time.Duration { return max(s.longestTTL, s.pausedUntil-s.now) }

// Load returns a machine in the state of an encoded snapshot.
func Load(data []byte) (*Machine, error) {
	s, err := DecodeSnapshot(data)
	if err != nil {
		return nil, err
	}
	return s.Machine()
}

// Machine returns a machine in the state of the snapshot, which it uses up.
func (s *Snapshot) Machine() (*Machine, error) {
	m := New()
	m.limits.TTL = s.leaderTTL
	m.counters, m.table.LastToken, m.table.LastTicket = s.counters, s.token, s.ticket
	for _, e := range s.ended {
		m.ended.add(e)
	}
	// In order of id, queues grow at their ends and duplicates are neighbours.
	slices.SortFunc(s.records, func(a, b lockrules.Record) int { return cmp.Compare(a.ID, b.ID) })
	var lastToken, lastTicket int64
	for _, r := range s.records {
		last, counter := &lastTicket, s.ticket
		if r.Status == lockrules.Granted {
			last, counter = &lastToken, s.token
		}
		if r.ID <= *last || r.ID > counter || m.table.Find(r.Key, r.Owner) != nil {
			return nil, fmt.Errorf("%w: snapshot has an inconsistent record for key %q", wire.ErrDamaged, r.Key)
		}
		*last = r.ID
		m.table.Insert(&r)
	}
	return m, nil
}

func (s *Snapshot) layout(c *wire.Codec) {
	wire.Int(c, &s.index)
	timeLayout(&s.now, c)
	wire.Int(c, &s.token)
	wire.Int(c, &s.ticket)
	wire.Int(c, &s.endings)
	wire.Int(c, &s.pausedUntil)
	wire.Int(c, &s.longestTTL)
	wire.Slice(c, &s.records, recordLayout)
	wire.Slice(c, &s.ended, (*ending).layout)
}

func recordLayout(r *lockrules.Record, c *wire.Codec) {
	for _, s := range []*string{&r.Key, &r.Owner, &r.Manager, &r.Party} {
		wire.String(c, s)
	}
	wire.Int(c, &r.ID)
	wire.Int(c, &r.Status)
	wire.Int(c, &r.Mode)
	wire.Int(c, &r.Limit)
	for _, d := range []*time.Duration{&r.TTL, &r.Life, &r.Since, &r.Expires} {
		wire.Int(c, d)
	}
	if r.Status > lockrules.Lapsed || r.Mode > driver.Shared || r.Limit < 1 {
		c.Fail("bad record")
	}
}

func (e *ending) layout(c *wire.Codec) {
	wire.Int(c, &e.owner)
	wire.Int(c, &e.number)
	wire.Int(c, &e.token)
	wire.Int(c, &e.at)
}
