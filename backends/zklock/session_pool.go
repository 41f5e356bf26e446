package zklock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

const (
	// maxSessionBytes limits the total size of one session's ephemeral paths.
	// The transaction that ends a session lists them all. If it exceeds
	// jute.maxbuffer, the servers stop and cannot read their logs
	// (ZOOKEEPER-4306). This is half of the default jute.maxbuffer.
	maxSessionBytes = 512 << 10
	// maxSessions keeps one backend below the default maxClientCnxns of 60.
	maxSessions = 32
	// maxNodeBytes limits one path, so that many fit in a session and in a batch.
	maxNodeBytes = 8 << 10
	// nodeOverhead is the most that a serialized path adds to its parent and
	// owner: a length prefix and the other parts of the node's name.
	nodeOverhead = 4 + len("/x2147483647-0123456789abcdef---2147483648")
	// sessionIdleTimeout is how long an unused additional session stays open.
	sessionIdleTimeout = 5 * time.Second
)

// addSession opens another session. The mutex is held.
func (b *Backend) addSession() (*session, error) {
	s, err := b.openSession()
	if err == nil {
		b.sessions = append(b.sessions, s)
	}
	return s, err
}

// sessionOf returns the session that has a ticket, or nil. The mutex is held.
func (b *Backend) sessionOf(id ticketID) *session {
	for _, s := range b.sessions {
		if s.tickets[id] != nil {
			return s
		}
	}
	return nil
}

// sessionFor returns the session that has a ticket, or else one with size free
// bytes. The mutex is held.
func (b *Backend) sessionFor(id ticketID, size int) (*session, error) {
	if s := b.sessionOf(id); s != nil {
		return s, nil
	}
	for _, s := range b.sessions {
		if s.bytes+size <= maxSessionBytes {
			return s, nil
		}
	}
	if len(b.sessions) == maxSessions {
		return nil, problem(ProblemCapacity, nil, fmt.Sprintf(
			"this backend's locks and waiters fill %d sessions of %d KiB of paths (half of jute.maxbuffer); hold fewer locks or use shorter keys",
			maxSessions, maxSessionBytes>>10))
	}
	return b.addSession()
}

// closeIdleSessions closes additional sessions that are unused. The mutex is held.
func (b *Backend) closeIdleSessions(now time.Time) {
	for i, s := range slices.Backward(b.sessions) {
		if i > 0 && len(s.tickets) == 0 && now.Sub(s.lastUsed) > sessionIdleTimeout {
			s.cancel()
			b.sessions = slices.Delete(b.sessions, i, i+1)
			b.sessionsChanged()
		}
	}
}

// sessionsChanged wakes the calls in awaitSession. The mutex is held.
func (b *Backend) sessionsChanged() {
	close(b.changed)
	b.changed = make(chan struct{})
}

// awaitSession calls pick, with the mutex held, until it returns a connected session.
func (b *Backend) awaitSession(ctx context.Context, pick func() (*session, error)) (*session, error) {
	for start := time.Now(); ; {
		if err := b.checkOpen(ctx); err != nil {
			return nil, err
		}
		b.mu.Lock()
		s, err := pick()
		if err == nil && s.authFailed.After(start) { // an earlier refusal may be out of date
			err = s.authErr
		}
		done, changed := err != nil || s.connected, b.changed
		b.mu.Unlock()
		if done {
			return s, err
		}
		select {
		case <-changed:
		case <-b.tasks.Context().Done():
		case <-ctx.Done():
			return nil, storeerr.NotApplied(fmt.Errorf("zklock: %w", b.withOutage(ctx.Err())))
		}
	}
}

// onSession runs f once a session is connected. It uses the first session if
// preferred is nil or has ended.
func onSession[T any](ctx context.Context, b *Backend, preferred *session, f func(*session) (T, error)) (zero T, _ error) {
	s, err := b.awaitSession(ctx, func() (*session, error) {
		if preferred == nil || preferred.ended() {
			return b.sessions[0], nil
		}
		return preferred, nil
	})
	if err != nil {
		return zero, err
	}
	return detached(ctx, b, func() (T, error) {
		return withCurrentLogin(ctx, s, func() (T, error) { return f(s) })
	})
}

// abandoned returns the error of a call whose context ended while it waited for a
// response. If the call timed out on a silent connection, the session may reconnect:
// maintenance would notice only after a time that is too long for a short TTL.
func (b *Backend) abandoned(ctx context.Context) error {
	b.mu.Lock()
	for _, s := range b.sessions {
		if s.connected && errors.Is(ctx.Err(), context.DeadlineExceeded) {
			s.leaveIf(s.silent)
		}
	}
	b.mu.Unlock()
	return b.withOutage(ctx.Err())
}

// withOutage adds the connection failure, if there is one, to a context's error.
func (b *Backend) withOutage(err error) error {
	err = b.withRefusal(err)
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.IndexFunc(b.sessions, func(s *session) bool { return !s.connected })
	if i < 0 {
		return err
	}
	outage := fmt.Errorf("not connected to %s", strings.Join(b.servers, ", "))
	if cause := b.sessions[i].dialErr; cause != nil {
		outage = fmt.Errorf("not connected: %w", cause)
	}
	return fmt.Errorf("%w: %w", &driver.UnreachableError{Err: outage}, err)
}
