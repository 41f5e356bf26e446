package zklock

import (
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
)

const (
	// maxSessionBytes limits the total size of one session's ephemeral paths.
	// The transaction that ends a session lists them all. If it exceeds
	// jute.maxbuffer, the servers stop and cannot read their logs
	// (ZOOKEEPER-4306). This is half of the default jute.maxbuffer.
	maxSessionBytes = 512 << 10
	// maxSessions keeps one backend below the default maxClientCnxns of 60.
	maxSessions = 32
	// maxNodeBytes keeps a release that checks maxHeirs nodes below maxSessionBytes.
	maxNodeBytes = 8 << 10
	// nodeOverhead is the most that a serialized path adds to its parent and
	// owner: a length prefix and the other parts of the node's name.
	nodeOverhead = 4 + len("/x2147483647-0123456789abcdef---2147483648")
	// slotIdleTimeout is how long an unused additional session stays open.
	slotIdleTimeout = 5 * time.Second
)

// slot is a session, replaced when it expires, and the records whose nodes it
// owns. A record keeps its slot for as long as it may have a node, including
// after a request with an unknown outcome. Backend.mu guards all fields.
type slot struct {
	session  *session
	records  map[*record]int // bytes reserved for each record
	bytes    int             // their sum
	lastUsed time.Time
	removed  bool
}

// addSlot opens another session. The mutex is held.
func (b *Backend) addSlot() (*slot, error) {
	sl := &slot{records: make(map[*record]int)}
	if err := b.openSession(sl); err != nil {
		return nil, err
	}
	b.slots = append(b.slots, sl)
	return sl, nil
}

// reserve returns the slot of a record, and assigns one if necessary.
func (b *Backend) reserve(r *record) (*slot, error) {
	size := len(b.parent(r.key)) + len(escape(r.owner, false)) + nodeOverhead
	if size > maxNodeBytes {
		return nil, invalidf("key and owner need a path of %d bytes, the limit is %d", size, maxNodeBytes)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.slot == nil {
		sl, err := b.slotWithRoom(size)
		if err != nil {
			return nil, err
		}
		r.slot, sl.records[r] = sl, size
		sl.bytes += size
	}
	return r.slot, nil
}

// slotWithRoom finds or adds a slot with size free bytes. The mutex is held.
func (b *Backend) slotWithRoom(size int) (*slot, error) {
	if b.ended {
		return nil, driver.ErrClosed
	}
	for _, sl := range b.slots {
		if sl.bytes+size <= maxSessionBytes {
			return sl, nil
		}
	}
	if len(b.slots) == maxSessions {
		return nil, problem(ProblemCapacity, nil, fmt.Sprintf(
			"this backend's locks and waiters fill %d sessions of %d KiB of paths (half of jute.maxbuffer); hold fewer locks or use shorter keys",
			maxSessions, maxSessionBytes>>10))
	}
	return b.addSlot()
}

// unreserve frees the space of a record that has no node. The mutex is held.
func (r *record) unreserve() {
	if sl := r.slot; sl != nil {
		sl.bytes -= sl.records[r]
		sl.lastUsed = time.Now()
		delete(sl.records, r)
		r.slot = nil
	}
}

// slotOf returns the slot of an owner, or the primary slot if it has none.
func (b *Backend) slotOf(id recordID) *slot {
	b.mu.Lock()
	defer b.mu.Unlock()
	if r := b.records[id]; r != nil && r.slot != nil {
		return r.slot
	}
	return b.primary
}

// removeIdleSlots closes additional sessions that are unused. The mutex is held.
func (b *Backend) removeIdleSlots(now time.Time) {
	for _, sl := range b.slots[1:] {
		if len(sl.records) == 0 && now.Sub(sl.lastUsed) > slotIdleTimeout {
			sl.removed = true
			b.end(sl.session)
			sl.session.change()
		}
	}
	b.slots = slices.DeleteFunc(b.slots, func(sl *slot) bool { return sl.removed })
}
