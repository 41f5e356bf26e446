package advisory

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/flow"
	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/sharedread"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

// Backend keeps locks in one session, and opens another when that is lost.
type Backend struct {
	cfg      Config
	tasks    *task.Group
	hub      events.Hub
	connects *sharedread.Group[*session]
	// acquires admits one acquire per key to the key's turn, so that a release does
	// not queue behind all waiters.
	acquires *flow.Turns

	// Used only by reconnect, which never runs concurrently.
	failures int
	retryAt  time.Time

	mu         sync.Mutex // also guards the keys and entries of sessions
	session    *session   // nil while disconnected
	lostID     int64      // the previous session, or 0
	stranded   bool       // the server may still have its keys
	connectErr error      // of the last attempt
	lastToken  int64      // the highest of tokenFrom
	tokenFrom  *session   // the latest session with a grant
}

// New returns a backend. The first call connects.
func New(cfg Config) *Backend {
	b := &Backend{cfg: cfg, tasks: task.NewGroup(), acquires: flow.NewTurns(1)}
	b.connects = sharedread.New(b.tasks, b.reconnect)
	return b
}

// Close ends the session, and with it all grants and tickets.
func (b *Backend) Close() error {
	b.tasks.Stop()
	b.tasks.Wait()
	b.terminateStranded()
	b.hub.Close()
	return nil
}

// Connect opens a session unless there is one.
func (b *Backend) Connect(ctx context.Context) error {
	_, err := b.awaitSession(ctx)
	return err
}

// Closed reports whether Close has been called.
func (b *Backend) Closed() bool { return b.tasks.Stopped() }

func (b *Backend) current() (s *session, lostID int64) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.session, b.lostID
}

// awaitSession returns the session, and connects if there is none.
func (b *Backend) awaitSession(ctx context.Context) (*session, error) {
	if err := pgsql.Admit(ctx, b.tasks); err != nil {
		return nil, err
	}
	b.mu.Lock()
	s, lastErr := b.session, b.connectErr
	b.mu.Unlock()
	if s != nil {
		return s, nil
	}
	s, err := b.connects.Read(ctx, "")
	switch {
	case ctx.Err() == nil:
		return s, b.markClosed(err)
	case errors.Is(lastErr, driver.ErrNotApplied):
		return nil, fmt.Errorf("%w; reconnecting: %w", lastErr, ctx.Err())
	}
	return nil, pgsql.NotSent("a connection", ctx.Err())
}

func (b *Backend) reconnect(ctx context.Context, _ string) (*session, error) {
	s, lostID := b.current()
	if s != nil {
		return s, nil
	}
	err := task.Sleep(ctx, time.Until(b.retryAt))
	if err == nil {
		s, err = b.openSession(ctx, lostID)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if err == nil && s.ended {
		err = errConnLost
	}
	if b.connectErr = storeerr.NotApplied(b.cfg.Classify(err)); err != nil {
		b.failures++
		b.retryAt = time.Now().Add(pace.Retry(b.failures))
		return nil, b.connectErr
	}
	b.session, b.stranded, b.failures = s, false, 0
	b.hub.Broadcast(driver.Event{Kind: driver.EventUp})
	return s, nil
}
