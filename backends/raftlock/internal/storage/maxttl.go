package storage

import (
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

// MemberTTL is what a node knows about the maximum TTLs of the members.
type MemberTTL struct {
	Highest time.Duration
	// Complete says that all members have reported theirs.
	Complete bool
}

func (m *MemberTTL) layout(c *wire.Codec) {
	wire.Int(c, &m.Highest)
	wire.Bool(c, &m.Complete)
}

// MemberTTLRecord is a stored MemberTTL. It is safe for concurrent use.
type MemberTTLRecord struct {
	store raft.StableStore

	mu    sync.Mutex
	value MemberTTL
}

// OpenMemberTTL starts from the zero value if none can be read.
func OpenMemberTTL(store raft.StableStore) *MemberTTLRecord {
	r := &MemberTTLRecord{store: store}
	if data, err := store.Get([]byte(maxTTLKey)); err != nil || wire.Decode(data, r.value.layout) != nil {
		r.value = MemberTTL{}
	}
	return r
}

// Load returns the value.
func (r *MemberTTLRecord) Load() MemberTTL {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.value
}

// Update adds the result of a poll that began when the value was before. Only a
// complete poll that no other has overtaken lowers it.
func (r *MemberTTLRecord) Update(before, seen MemberTTL) (MemberTTL, error) {
	r.mu.Lock()
	defer r.mu.Unlock()
	if !seen.Complete || r.value != before {
		seen = MemberTTL{Highest: max(seen.Highest, r.value.Highest), Complete: r.value.Complete || seen.Complete}
	}
	if seen == r.value {
		return seen, nil
	}
	r.value = seen
	return seen, r.store.Set([]byte(maxTTLKey), wire.Append(nil, seen.layout))
}
