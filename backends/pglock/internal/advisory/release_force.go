package advisory

import (
	"context"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

const (
	// forceTimeout is below the default call timeout, so that the caller gets our error.
	forceTimeout     = 4 * time.Second
	maxForceInterval = 100 * time.Millisecond
)

// ForceRelease implements [driver.Forcer].
func (b *Backend) ForceRelease(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
	s, err := retryBlocked(ctx, func() (*session, error) { return b.awaitSession(ctx) })
	if err != nil {
		return nil, err
	}
	holders, _, err := s.requestRelease(ctx, key, token)
	if err != nil {
		return nil, err
	}
	deadline := time.Now().Add(forceTimeout)
	for _, holder := range holders {
		if err := s.awaitRelease(ctx, key, holder, deadline); err != nil {
			return nil, partlyApplied(err)
		}
	}
	return holders, nil
}

// awaitRelease repeats the request, because a backend ignores one that arrives before
// it has recorded the grant.
func (s *session) awaitRelease(ctx context.Context, key string, holder driver.HolderInfo, deadline time.Time) error {
	backoff := pace.Backoff{First: time.Millisecond, Max: maxForceInterval}
	for requests := 1; ; requests++ {
		remaining, pid, err := s.requestRelease(ctx, key, holder.Token)
		if err != nil || len(remaining) == 0 {
			return err
		}
		if time.Now().After(deadline) {
			return fmt.Errorf("pglock: the holder %q does not respond; SELECT pg_terminate_backend(%d) ends its session and all its locks", holder.Owner, pid)
		}
		if err := task.Sleep(ctx, backoff.Ceiling(requests)); err != nil {
			return fmt.Errorf("pglock: the holder has not released the lock yet: %w", err)
		}
	}
}

// requestRelease notifies the holders. It returns them and the last one's server process.
func (s *session) requestRelease(ctx context.Context, key string, token int64) (holders []driver.HolderInfo, pid int64, err error) {
	rows, err := retryBlocked(ctx, func() ([]pgsql.Row, error) {
		return s.query(ctx, stForce, pgsql.Int(s.b.cfg.Number(key)), pgsql.Hex(key), pgsql.Int(token))
	})
	if err != nil {
		return nil, 0, err
	}
	holders, err = pgsql.Collect(rows, func(row *pgsql.Scanner) driver.HolderInfo {
		pid = row.Int()
		return row.Holder()
	})
	return holders, pid, err
}

// markOrphan revokes a grant after its TTL, unless a caller adopts it first.
func (s *session) markOrphan(grant *entry) {
	s.b.mu.Lock()
	defer s.b.mu.Unlock()
	if grant != nil && !s.ended {
		grant.orphan = time.AfterFunc(grant.req.TTL, func() { s.revoke(grant, false) })
	}
}

// revoke reports a forced or orphaned grant as lost, and then releases it.
func (s *session) revoke(grant *entry, forced bool) {
	// After an error, the session and its locks are gone.
	_, _ = s.inTurn(s.b.tasks.Context(), grant.key.name, func(k *keyState, _ func()) (*entry, error) {
		s.b.mu.Lock()
		if s.entries[grant.id] != grant || !forced && grant.orphan == nil {
			s.b.mu.Unlock()
			return nil, nil
		}
		s.removeLocked(grant)
		s.b.hub.Send(grant.manager, events.Lost(k.name, grant.req.Owner, grant.id, driver.ReasonGone))
		s.b.mu.Unlock()
		return nil, s.release(grant)
	})
}
