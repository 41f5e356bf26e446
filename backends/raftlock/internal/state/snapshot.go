package state

import (
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
	"github.com/go-dlm/dlm/driver"
)

// SnapshotMagic is the start of every snapshot.
const SnapshotMagic = "DLMS"

var snapshotFormat = wire.Format{Name: "dlm snapshot", Magic: SnapshotMagic, Version: 1}

// Snapshot is a copy of the whole state, independent of its machine.
type Snapshot struct {
	counters
	records []storedRecord // by due time
	ended   []ending
}

type storedRecord struct {
	name string // of the key
	record
}

// Snapshot copies the state.
func (m *Machine) Snapshot() *Snapshot {
	s := &Snapshot{counters: m.counters, ended: slices.Clone(m.ended.history)}
	s.records = make([]storedRecord, 0, len(m.owners))
	m.timers.Ascend(func(r *record) bool {
		s.records = append(s.records, storedRecord{r.key.name, *r})
		return true
	})
	return s
}

// Encode returns the snapshot as it is stored.
func (s *Snapshot) Encode() []byte {
	// Growing the buffer would allocate several times its final size.
	const counterBytes, recordBytes, endingBytes = 128, 52, 36
	size := counterBytes + endingBytes*len(s.ended)
	for _, r := range s.records {
		size += recordBytes + len(r.name) + len(r.owner) + len(r.manager) + len(r.party)
	}
	return snapshotFormat.EncodeSized(size, s.layout)
}

// DecodeSnapshot reverses [Snapshot.Encode].
func DecodeSnapshot(data []byte) (*Snapshot, error) {
	s := new(Snapshot)
	return s, snapshotFormat.Decode(data, s.layout)
}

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
	m := New()
	m.counters = s.counters
	for _, e := range s.ended {
		m.ended.add(e)
	}
	// In order of id, queues grow at their ends and duplicates are neighbours.
	slices.SortFunc(s.records, func(a, b storedRecord) int { return byID(&a.record, &b.record) })
	var lastToken, lastTicket int64
	for _, stored := range s.records {
		r := stored.record
		r.key = m.openKey(stored.name)
		last, counter := &lastTicket, m.ticket
		if r.status == granted {
			last, counter = &lastToken, m.token
		}
		if r.id <= *last || r.id > counter || m.owners[ownerKey{r.key, r.owner}] != nil {
			return nil, fmt.Errorf("%w: snapshot has an inconsistent record for key %q", wire.ErrDamaged, stored.name)
		}
		*last = r.id
		m.insert(&r)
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
	wire.Slice(c, &s.records, (*storedRecord).layout)
	wire.Slice(c, &s.ended, (*ending).layout)
}

func (r *storedRecord) layout(c *wire.Codec) {
	for _, s := range []*string{&r.name, &r.owner, &r.manager, &r.party} {
		wire.String(c, s)
	}
	wire.Int(c, &r.id)
	wire.Int(c, &r.status)
	wire.Int(c, &r.mode)
	wire.Int(c, &r.limit)
	for _, d := range []*time.Duration{&r.ttl, &r.life, &r.since, &r.expires} {
		wire.Int(c, d)
	}
	if r.status > lapsed || r.mode > driver.Shared || r.limit < 1 {
		c.Fail("bad record")
	}
}

func (e *ending) layout(c *wire.Codec) {
	wire.Int(c, &e.owner)
	wire.Int(c, &e.number)
	wire.Int(c, &e.token)
	wire.Int(c, &e.at)
}
