package memlock

import (
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
	"github.com/go-dlm/dlm/internal/backend/memtable"
)

// Store holds the locks of all backends created on it. It is safe for concurrent use.
type Store struct {
	epoch  time.Time
	events events.Hub

	mu    sync.Mutex
	table *memtable.Table
	step  lockrules.Step
}

// NewStore returns an empty store.
func NewStore() *Store {
	s := &Store{epoch: time.Now(), table: memtable.New()}
	s.step = lockrules.Step{Table: s.table, Quota: lockrules.Unlimited{}, Notify: s.events.Send}
	return s
}
