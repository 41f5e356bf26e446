package consullock

import (
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

// sessionWatchDelay is how long a lock is held before its session is watched.
const sessionWatchDelay = 100 * time.Millisecond

// watchSession detects that a session was destroyed, by its guard key. The query
// occupies a connection, so it runs only for holders. Waiters find out when they poll.
func (b *Backend) watchSession(s *session) {
	for b.awaitHolder(s) {
		b.reserve.addUsers(1)
		b.awaitRenewalConnection(s)
		b.watchWhileHeld(s)
		b.reserve.addUsers(-1)
	}
}

// awaitRenewalConnection delays the watch, because renewals need a connection more than it does.
func (b *Backend) awaitRenewalConnection(s *session) {
	ctx := s.Context()
	for failures := 1; ctx.Err() == nil && b.hasHolder(s) && b.openForRenewals(ctx) != nil; failures++ {
		_ = task.Sleep(ctx, pace.Retry(failures))
	}
}

func (b *Backend) watchWhileHeld(s *session) {
	ctx := s.Context()
	var index uint64
	for failures := 0; ctx.Err() == nil && b.hasHolder(s); {
		kv, next, err := b.awaitKey(ctx, s.GuardKey, index)
		if err == nil && (kv == nil || kv.Session != s.ID) {
			err = b.sessions.Renew(ctx, s) // ends the session if it is really gone
		}
		if err == nil {
			index, failures = next, 0
		} else {
			index, failures = 0, failures+1
			_ = task.Sleep(ctx, pace.Retry(failures))
		}
	}
}

// awaitHolder blocks until s holds a lock, and returns false if s ends first.
func (b *Backend) awaitHolder(s *session) bool {
	ctx := s.Context()
	for ctx.Err() == nil && !b.hasHolder(s) {
		select {
		case <-ctx.Done():
		case <-s.Data.granted:
			_ = task.Sleep(ctx, sessionWatchDelay)
		}
	}
	return ctx.Err() == nil
}

func (b *Backend) hasHolder(s *session) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	for e := range s.Tickets() {
		if e.granted {
			return true
		}
	}
	return false
}
