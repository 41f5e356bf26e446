package mysqllock

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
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
func (s *statements) timeOutOldest(age time.Duration) (ended bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if len(s.running) == 0 || time.Since(s.running[0].sent) < age {
		return false
	}
	s.running[0].cancel(context.DeadlineExceeded)
	s.running = s.running[1:]
	return true
}

// avoidSilentConnections prepares for the repeat of a statement that has had no response
// since sent. That statement goes on, because the server may only be slow, unless the pool
// has no other connection to give. Call stop when the repeat has its connection.
func (p *pool) avoidSilentConnections(ctx context.Context, sent time.Time) (stop func()) {
	if p.statements.silentSince(sent) {
		p.closeIdle()
	}
	// The statement got its connection some time after sent, so it may not be as old yet.
	age := max(time.Since(sent)/10*9, p.responses.Patience(time.Millisecond, maxSilence))
	ctx, stop = context.WithCancel(ctx)
	go func() {
		for ctx.Err() == nil && p.exhausted() && !p.statements.timeOutOldest(age) {
			_ = task.Sleep(ctx, age/4) // the loop checks ctx
		}
	}()
	return stop
}
