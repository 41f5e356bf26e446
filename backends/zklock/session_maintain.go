package zklock

import (
	"context"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/internal/backend/task"
)

const maintenanceInterval = 200 * time.Millisecond

func (b *Backend) maintenancePause() time.Duration {
	return min(maintenanceInterval, b.opts.SessionTimeout/16)
}

// maintain does the sessions' periodic work until the backend is closed.
func (b *Backend) maintain() {
	for task.Sleep(b.tasks.Context(), b.maintenancePause()) == nil {
		b.mu.Lock()
		now := time.Now()
		b.pauses.runningSince(b.sessions[0].life.timeout)
		b.closeIdleSessions(now)
		for _, s := range b.sessions {
			s.maintain(now)
		}
		b.mu.Unlock()
	}
}

// maintain does not block, so that a slow server is not mistaken for a pause of
// this process. The mutex is held.
func (s *session) maintain(now time.Time) {
	switch {
	case !s.downSince.IsZero() && now.Sub(s.downSince) > s.life.timeout:
		// A server that lost data never reports the expiry: it disconnects any
		// client that has seen a later transaction. All deadlines have passed by now.
		s.expire()
	case s.endsEarly(now):
		s.expire()
	case !s.connected:
	case !s.maintaining:
		s.startRequests(s.dueRequests(now), now)
	default:
		// The client detects a hung server only after two thirds of the timeout,
		// too late to keep the locks through another server.
		s.leaveIf(s.stuck)
	}
}

// stuck reports whether the background requests have made no progress for too long. The
// mutex is held.
func (s *session) stuck() bool {
	return s.maintaining && time.Since(s.lastProgress) > s.patience(max(s.life.timeout/5, minSilence))
}

func (s *session) heartbeatInterval() time.Duration { return s.life.timeout / 8 }

// dueRequests returns the background requests, most urgent first. The mutex is held.
func (s *session) dueRequests(now time.Time) (due []func() error) {
	if len(s.tickets) > 0 && now.Sub(s.life.lastWrite()) >= s.heartbeatInterval() {
		due = append(due, s.heartbeat)
	}
	if s.b.opts.authSource != nil && now.Sub(s.lastLogin) >= loginInterval {
		due = append(due, func() error {
			_, err := s.logins.Read(s.ctx, "")
			return err
		})
	}
	for _, t := range s.tickets {
		// Most nodes are deleted within one interval and never need a watch.
		if t.node != nil && now.Sub(t.created) >= maintenanceInterval && !t.watched() {
			due = append(due, t.verify)
		}
	}
	for key, k := range s.keys {
		if k.tickets == 0 {
			due = append(due, func() error { return s.cleanUp(key) })
		}
	}
	return due
}

// startRequests sends requests until the next heartbeat is due. The rest will be
// due again. The mutex is held.
func (s *session) startRequests(due []func() error, now time.Time) {
	if len(due) == 0 {
		return
	}
	s.maintaining, s.lastProgress = true, now
	limit := s.heartbeatInterval()
	s.b.tasks.Go(func() {
		ctx, cancel := context.WithTimeout(s.ctx, limit)
		defer cancel()
		runAll(ctx, due)
		s.b.mu.Lock()
		defer s.b.mu.Unlock()
		s.maintaining = false
	})
}

// cleanUp forgets an unused key, and deletes its parent unless that has children.
func (s *session) cleanUp(key string) error {
	s.b.mu.Lock()
	if s.useKey(key).tickets == 0 {
		delete(s.keys, key)
	}
	s.b.mu.Unlock()
	_, err := s.commit(transaction{&zk.DeleteRequest{Path: s.b.parent(key), Version: anyVersion}})
	return err
}
