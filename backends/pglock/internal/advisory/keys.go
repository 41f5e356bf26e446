package advisory

import (
	"cmp"
	"context"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
)

// keyState is what a session has on one key. Backend.mu guards users and the maps.
type keyState struct {
	name   string
	number int64
	// turn is a mutex that orders the requests for the key.
	turn  chan struct{}
	users int // calls that have or await the turn

	holders, waiters map[string]*entry // by owner
}

// entry is a grant or a ticket. An owner has at most one for a key.
type entry struct {
	key     *keyState
	req     driver.Request
	id      int64 // token or ticket number; both come from one sequence
	granted bool

	// Guarded by Backend.mu.
	manager string
	orphan  *time.Timer // revokes a grant that no caller has received
	// woken marks a ticket that may be granted now. interrupt, if set, ends its wait in admit.
	woken     bool
	interrupt context.CancelFunc
}

func (k *keyState) entryOf(owner string) *entry { return cmp.Or(k.holders[owner], k.waiters[owner]) }

// adoptLocked records that a caller knows of the grant.
func (e *entry) adoptLocked() {
	if e.orphan != nil {
		e.orphan.Stop()
		e.orphan = nil
	}
}

func (e *entry) wakeLocked() {
	e.woken = true
	if e.interrupt != nil {
		e.interrupt()
	}
}

// add replaces the owner's entry. It fails if the session has ended.
func (s *session) add(e *entry) error {
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	if s.ended {
		return errConnLost
	}
	s.removeLocked(e.key.entryOf(e.req.Owner))
	s.entries[e.id], e.manager = e, e.req.Manager
	if e.granted {
		e.key.holders[e.req.Owner] = e
	} else {
		e.key.waiters[e.req.Owner] = e
	}
	return nil
}

func (s *session) remove(e *entry) {
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	s.removeLocked(e)
}

// removeLocked ignores an entry that is nil or already replaced.
func (s *session) removeLocked(e *entry) {
	if e != nil && s.entries[e.id] == e {
		e.adoptLocked()
		e.wakeLocked()
		delete(s.entries, e.id)
		delete(e.key.holders, e.req.Owner)
		delete(e.key.waiters, e.req.Owner)
	}
}

func (s *session) openKey(name string) (*keyState, error) {
	number := s.b.cfg.Number(name)
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	k := s.keys[number]
	if k == nil {
		k = &keyState{
			name: name, number: number, turn: make(chan struct{}, 1),
			holders: make(map[string]*entry), waiters: make(map[string]*entry),
		}
		s.keys[number] = k
	}
	if k.name != name {
		return nil, s.b.cfg.Collision(name, k.name)
	}
	k.users++
	return k, nil
}

func (s *session) closeKey(k *keyState) {
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	if k.users--; k.users+len(k.holders)+len(k.waiters) == 0 {
		delete(s.keys, k.number)
	}
}

// keyOp changes a key during its turn, which it may end early. It returns a grant or nil.
type keyOp func(k *keyState, endTurn func()) (*entry, error)

// inTurn waits for the key's turn and runs op. Once op has started, it finishes even if
// ctx ends. A grant that nobody then receives is revoked after its TTL.
func (s *session) inTurn(ctx context.Context, key string, op keyOp) (*entry, error) {
	k, err := s.openKey(key)
	if err != nil {
		return nil, err
	}
	select {
	case k.turn <- struct{}{}:
	case <-ctx.Done():
		s.closeKey(k)
		return nil, pgsql.NotSent("the response to an earlier request for the key", ctx.Err())
	}
	endTurn := sync.OnceFunc(func() { <-k.turn })
	var grant *entry
	received := make(chan error)
	run := func() {
		defer s.closeKey(k)
		defer endTurn()
		grant, err = op(k, endTurn)
		select {
		case received <- err:
		case <-ctx.Done():
			s.markOrphan(grant)
		}
	}
	if !s.b.tasks.Go(run) {
		endTurn()
		return nil, driver.ErrClosed
	}
	select {
	case err := <-received:
		return grant, s.b.markClosed(err)
	case <-ctx.Done():
		return nil, pgsql.NoResponse(ctx)
	}
}
