package dlm

import (
	"context"
	"fmt"
	"time"
)

// shutdownState is what Manager.Close needs to know about a grant. Manager.mu guards it.
type shutdownState struct {
	sections int             // running critical sections
	keep     bool            // Close leaves the lease in the store; see Lock.keep
	closing  *closingSection // set if the manager closed during a section
}

// enterSection records that a critical section starts under the lock, so that
// Manager.Close does not release it. If the lock has already ended, it returns
// the reason; otherwise exitSection must follow.
func (l *Lock) enterSection() error {
	if l.g == nil {
		return nil
	}
	l.g.m.mu.Lock()
	defer l.g.m.mu.Unlock()
	if l.err == nil {
		l.g.shutdown.sections++
	}
	return l.err
}

// exitSection records the end of a critical section. If the manager was closed
// meanwhile, the last section waits for the release, because the process may
// exit next.
func (l *Lock) exitSection() {
	g := l.g
	if g == nil {
		return
	}
	g.m.mu.Lock()
	g.shutdown.sections--
	last, closing := g.shutdown.sections == 0, g.shutdown.closing
	g.m.mu.Unlock()
	if last && closing != nil {
		close(closing.exited)
		<-closing.released
	}
}

// closingSection is a critical section that was running when its manager closed.
type closingSection struct {
	g          *grant
	expires    instant
	kept       bool // the lease stays in the store, see Lock.keep
	callsClose bool // Close was called from inside it

	exited   chan struct{}
	released chan struct{}
	err      error // of the release; set before released is closed
}

// newClosingSection is called with the manager's mutex held.
func newClosingSection(g *grant, callsClose bool) *closingSection {
	return &closingSection{
		g: g, expires: g.state.ProtectedUntil(), kept: g.shutdown.keep, callsClose: callsClose,
		exited: make(chan struct{}), released: make(chan struct{}),
	}
}

// releaseAfterExit releases the grant when the section ends or the lease expires.
func (s *closingSection) releaseAfterExit() {
	defer close(s.released)
	m := s.g.m
	expiry := time.NewTimer(s.expires - m.clock.now())
	defer expiry.Stop()
	select {
	case <-s.exited:
	case <-expiry.C:
	}
	if s.kept {
		return
	}
	ctx, cancel := context.WithTimeout(context.Background(), releaseTimeout)
	defer cancel()
	s.err = m.releaseEnded(ctx, s.g)
}

// await waits for the release and reports whether it has finished.
func (s *closingSection) await(ctx context.Context) (done bool, err error) {
	if s.callsClose {
		return false, nil
	}
	select {
	case <-s.released:
	case <-ctx.Done():
	}
	select {
	case <-s.released:
		return true, s.err
	default:
		return false, fmt.Errorf("%q stays locked until its function has returned and released it, or its lease expires: %w",
			s.g.key, ctx.Err())
	}
}
