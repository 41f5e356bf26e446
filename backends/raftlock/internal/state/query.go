package state

import (
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// Query selects keys that are held or waited for.
type Query struct {
	Prefix, After string
	Exact         bool // Prefix is the whole key
	Limit         int
}

// Query describes keys in byte order, as of the last entry. It changes nothing.
func (m *Machine) Query(q Query) []driver.KeyInfo {
	if !q.Exact {
		return m.table.List(q.Prefix, q.After, q.Limit, m.now)
	}
	if records := m.table.Records(q.Prefix); len(records) > 0 {
		return []driver.KeyInfo{lockrules.Describe(q.Prefix, records, m.now)}
	}
	return nil
}

// Stats summarizes the state.
type Stats struct {
	Index          uint64
	Locks, Waiters int
	Paused         time.Duration // until grants resume
}

// Stats returns a summary as of the last entry.
func (m *Machine) Stats() Stats {
	size := m.table.Size()
	return Stats{Index: m.index, Locks: size.Grants, Waiters: size.Tickets, Paused: max(m.pausedUntil-m.now, 0)}
}

// LastToken returns the token counter. Every later token is above it.
func (m *Machine) LastToken() int64 { return m.table.LastToken }

// NeedsTicks reports whether anything waits for log time to pass.
func (s Stats) NeedsTicks() bool { return s.Locks+s.Waiters > 0 || s.Paused > 0 }
