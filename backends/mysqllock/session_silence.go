package mysqllock

import (
	"context"
	"slices"
	"sync"
	"time"
)

// statements follows the statements of a pool that wait for a response.
type statements struct {
	mu      sync.Mutex
	running []*running // oldest first
	// trusted is when a statement last succeeded, or the idle connections were last replaced.
	trusted time.Time
}

type running struct {
	sent   time.Time
	cancel context.CancelCauseFunc
}

// begin returns the context for a statement that has a connection. end must follow.
func (s *statements) begin(ctx context.Context) (_ context.Context, end func()) {
	ctx, cancel := context.WithCancelCause(ctx)
	r := &running{time.Now(), cancel}
	s.mu.Lock()
	defer s.mu.Unlock()
	s.running = append(s.running, r)
	return ctx, func() {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.running = slices.DeleteFunc(s.running, func(other *running) bool { return other == r })
		cancel(nil)
	}
}

func (s *statements) markAnswered() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.trusted = time.Now()
}

// silentSince reports whether nothing has been answered since sent. It does so only to the
// first of the callers that ask.
func (s *statements) silentSince(sent time.Time) bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.trusted.After(sent) {
		return false
	}
	s.trusted = time.Now()
	return true
}

// timeOutOldest ends the oldest statement, if that has been running for at least age.
func (s *statements) timeOutOldest(age time.Duration) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.running) > 0 && time.Since(s.running[0].sent) >= age {
		s.running[0].cancel(context.DeadlineExceeded)
		s.running = s.running[1:]
	}
}

// avoidSilentConnections prepares for the repeat of a statement that has had no response
// since sent. That statement goes on, because the server may only be slow, unless the pool
// has no other connection to give.
func (p *pool) avoidSilentConnections(sent time.Time) {
	if p.statements.silentSince(sent) {
		p.closeIdle()
	}
	if p.exhausted() {
		p.statements.timeOutOldest(time.Since(sent) / 10 * 9) // it took a moment to get its connection
	}
}
