package dlm

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
)

const (
	// closeGrace bounds a Close whose context had already ended.
	closeGrace = time.Second
	// maxReleases bounds the concurrent releases of a closing manager.
	maxReleases = 8
)

// Close releases all held locks, ends all waits, and closes the backend. The
// locks end with [ReasonClosed] before the store is contacted. A lock that could
// not be released is named in the error, and expires with its TTL. The ticks that
// a [Once] holds also stay until their TTL ends.
//
// A lock is not released while it protects a running function: that of
// [WithDistributedLock], a run of a [Once] or a [Takeover], the work on a shard of
// a [ShardGroup], or the callbacks of a [LeaderElection]. Close cancels the
// function's context and waits up to 5s for it to return. After that, the error
// names the key, and the lock and the backend stay until the function returns or
// the TTL ends. Close does not wait for a function that calls it with its own
// context. Stop the work under all other locks before calling Close.
//
// Close returns when ctx ends, at the latest. If ctx has already ended, as it
// usually has after SIGTERM, Close still tries for up to 1s. If ctx derives from
// the [Lock.Context] of one of the manager's locks, Close runs until ctx's
// deadline, for at most 5s.
//
// Later calls of any method, including Close, return [ErrClosed]. An [Observer]
// must not call Close.
func (m *Manager) Close(ctx context.Context) error {
	return m.wrap("close", "", m.close(ctx))
}

func (m *Manager) close(ctx context.Context) error {
	if ctx == nil {
		return invalidf("context is nil")
	}
	ended := ctx.Err() != nil
	held, ok := m.endGrants(ctx)
	if !ok {
		return ErrClosed
	}
	cancel := func() {}
	switch {
	case ended:
		ctx, cancel = context.WithTimeout(context.WithoutCancel(ctx), closeGrace)
	case held.endContext:
		ctx, cancel = releaseContext(ctx)
	}
	defer cancel()
	m.cancel(ErrClosed)
	m.timeouts.close()

	for _, s := range held.sections {
		go s.releaseAfterExit()
	}
	return errors.Join(
		releaseEach(held.idle, func(g *grant) error { return m.releaseEnded(ctx, g) }),
		m.reportKept(ctx, held.kept),
		m.awaitCalls(ctx),
		m.closeBackendAfter(ctx, held.sections),
		m.events.drain(ctx),
	)
}

// heldAtClose is what a manager held when it was closed.
type heldAtClose struct {
	idle       []*grant          // can be released at once
	kept       []*grant          // the minimum holds of finished runs, which stay until they expire
	sections   []*closingSection // protect a running function
	endContext bool              // the context of Close ended with one of them
}

// endGrants marks the manager closed and ends all its locks. It reports false if
// the manager was already closed.
func (m *Manager) endGrants(ctx context.Context) (held heldAtClose, ok bool) {
	m.mu.Lock()
	defer m.mu.Unlock()
	if m.closed {
		return held, false
	}
	m.closed = true
	for _, g := range m.grants {
		own := false
		for _, l := range g.locks {
			own = own || l.ownContext(ctx)
		}
		held.endContext = held.endContext || own
		g.lose(ReasonClosed, ErrClosed)
		switch s := &g.shutdown; {
		case s.sections > 0 && (!s.keep || m.props.SessionLeases):
			s.closing = newClosingSection(g, own)
			held.sections = append(held.sections, s.closing)
		case !s.keep:
			held.idle = append(held.idle, g)
		case s.sections == 0:
			held.kept = append(held.kept, g)
		}
	}
	return held, true
}

// expiryReporter is a backend whose store keeps a history of its own.
type expiryReporter interface {
	ReportPlannedExpiry(context.Context, driver.Lease)
}

// reportKept tells such a store that leases are meant to expire, or it would record a loss
// for each. It returns nil, because the locks do not depend on it.
func (m *Manager) reportKept(ctx context.Context, kept []*grant) error {
	store, ok := driver.As[expiryReporter](m.backend)
	if !ok || len(kept) == 0 {
		return nil
	}
	ctx, cancel := context.WithTimeout(ctx, closeGrace)
	defer cancel()
	return releaseEach(kept, func(g *grant) error {
		store.ReportPlannedExpiry(ctx, g.storeLease())
		return nil
	})
}

// awaitCalls waits for the calls in flight, which withdraw their requests, and
// then releases what they left in the store.
func (m *Manager) awaitCalls(ctx context.Context) error {
	ended := make(chan struct{})
	go func() {
		defer close(ended)
		m.calls.Wait()
	}()
	select {
	case <-ended:
		return m.cleaner.finish(ctx, m)
	case <-ctx.Done():
		return fmt.Errorf("requests are still in flight and may leave a lease in the store: %w", ctx.Err())
	}
}

// closeBackendAfter closes the backend once the sections' locks are released, in
// the background if that takes too long. Closing it earlier would end its
// sessions and so free their locks.
func (m *Manager) closeBackendAfter(ctx context.Context, sections []*closingSection) error {
	sectionCtx, cancel := context.WithTimeout(ctx, releaseTimeout)
	defer cancel()
	var errs []error
	pending := false
	for _, s := range sections {
		done, err := s.await(sectionCtx)
		pending = pending || !done
		errs = append(errs, err)
	}
	if !pending {
		return errors.Join(append(errs, m.closeBackend(ctx))...)
	}
	go func() {
		for _, s := range sections {
			<-s.released
		}
		_ = m.backend.Close() // Close has returned: there is no caller to report to
	}()
	return errors.Join(errs...)
}

// closeBackend closes the backend, and waits for that until ctx ends. Closing can
// block on a store that does not respond, because it ends the backend's sessions.
func (m *Manager) closeBackend(ctx context.Context) error {
	closed := make(chan error, 1)
	go func() {
		closed <- guard(ctx, m.props.Name, func(context.Context) error { return m.backend.Close() })
	}()
	select {
	case err := <-closed:
		return err
	case <-ctx.Done():
		return fmt.Errorf("the connections to the store are still closing: %w", ctx.Err())
	}
}

// releaseEnded releases a grant whose locks have ended.
func (m *Manager) releaseEnded(ctx context.Context, g *grant) error {
	m.mu.Lock()
	err := g.awaitIdle(ctx, nil)
	lease, expiry := g.storeLease(), m.giveUp(g.state.StoreExpiry())
	m.mu.Unlock()
	left := expiry - m.clock.now()
	if left <= 0 {
		return nil // it has expired in the store
	}
	// A slow store gets more than the usual time only while the lease lasts.
	ctx, cancel := context.WithTimeout(ctx, max(left, m.cfg.CallTimeout))
	defer cancel()
	e := g.event(EventReleased, lease.Mode, lease.TTL)
	if err == nil {
		err = m.releaseOnce(ctx, lease)
		// A pooled connection may have been closed while it was idle, and no cleaner runs
		// after Close. A timeout is not repeated, because that would double the wait.
		if err != nil && ctx.Err() == nil && !permanent(err) && !errors.Is(err, ErrLost) && !errors.Is(err, context.DeadlineExceeded) {
			err = m.releaseOnce(ctx, lease)
		}
	}
	if err == nil {
		e.Reason = ReasonClosed
		m.observeLease(e)
	}
	if err != nil && lossOf(err, g.key, g.token) == nil {
		return fmt.Errorf("release %q: %w", g.key, err)
	}
	return nil
}

// releaseEach calls release for all items, a few at a time.
func releaseEach[T any](items []T, release func(T) error) error {
	errs := make([]error, len(items))
	next := make(chan int)
	var wg sync.WaitGroup
	for range min(maxReleases, len(items)) {
		wg.Go(func() {
			for i := range next {
				errs[i] = release(items[i])
			}
		})
	}
	for i := range items {
		next <- i
	}
	close(next)
	wg.Wait()
	return errors.Join(errs...)
}
