package state

import (
	"strings"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// Query selects keys that are held or waited for.
type Query struct {
	Prefix, After string
	Exact         bool // Prefix is the whole key
	Limit         int
}

// Query describes keys in byte order, as of the last entry. It changes nothing.
func (m *Machine) Query(q Query) (list []driver.KeyInfo) {
	m.keyOrder.AscendGreaterOrEqual(max(q.Prefix, q.After), func(name string) bool {
		if len(list) >= q.Limit || !strings.HasPrefix(name, q.Prefix) || q.Exact && name != q.Prefix {
			return false
		}
		if k := m.keys[name]; name != q.After && k.limit(nil) != 0 {
			list = append(list, m.keyInfo(k))
		}
		return true
	})
	return list
}

func (m *Machine) keyInfo(k *keyState) driver.KeyInfo {
	info := driver.KeyInfo{Key: k.name, Limit: k.limit(nil)}
	for _, r := range k.holders {
		info.Holders = append(info.Holders, m.holderInfo(r))
	}
	for _, r := range k.queue {
		info.Waiters = append(info.Waiters, driver.WaiterInfo{Owner: r.owner, Mode: r.mode, Waiting: m.now - r.since})
	}
	return info
}

func (m *Machine) holderInfo(r *record) driver.HolderInfo {
	return driver.HolderInfo{
		Owner: r.owner, Token: r.id, Mode: r.mode, TTL: r.ttl, Held: m.now - r.since, Remaining: r.expires - m.now,
	}
}

// Stats summarizes the state.
type Stats struct {
	Index          uint64
	Locks, Waiters int
	Paused         time.Duration // until grants resume
}

// Stats returns a summary as of the last entry.
func (m *Machine) Stats() Stats {
	return Stats{Index: m.index, Locks: m.grants, Waiters: len(m.owners) - m.grants, Paused: max(m.pausedUntil-m.now, 0)}
}

// NeedsTicks reports whether anything waits for log time to pass.
func (s Stats) NeedsTicks() bool { return s.Locks+s.Waiters > 0 || s.Paused > 0 }
