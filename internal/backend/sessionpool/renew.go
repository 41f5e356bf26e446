package sessionpool

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm/internal/backend/hedge"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

// minIdle is the shortest time for which a class keeps an unused session.
const minIdle = time.Minute

// ErrGone is returned by Config.Renew for a session that no longer exists.
var ErrGone = errors.New("the session has ended")

// WorthRenewing reports whether a live session has used a tenth of its TTL.
func (s *Session[D, T]) WorthRenewing() bool {
	return s != nil && !s.ended && s.Age(time.Now()) > s.TTL/10
}

// RenewSoon requests a background renewal if the session is worth renewing.
func (s *Session[D, T]) RenewSoon() {
	if s.WorthRenewing() {
		task.Signal(s.wake)
	}
}

// Renew renews a session now. If the session is gone, Renew ends it and returns [ErrGone].
func (p *Pool[D, T]) Renew(ctx context.Context, s *Session[D, T]) error {
	from, err := p.callRenew(ctx, s)
	p.cfg.Mutex.Lock()
	defer p.cfg.Mutex.Unlock()
	switch {
	case errors.Is(err, ErrGone):
		p.End(s)
	case err == nil && from.After(s.renewed):
		s.renewed = from
	}
	return err
}

// TryRenew renews a session within half of the caller's time. It is for a caller that
// can go on without.
func (p *Pool[D, T]) TryRenew(ctx context.Context, s *Session[D, T]) {
	ctx, cancel := task.HalfOf(ctx)
	defer cancel()
	_ = p.Renew(ctx, s)
}

// callRenew waits for a response for as long as that could still be of use.
func (p *Pool[D, T]) callRenew(ctx context.Context, s *Session[D, T]) (time.Time, error) {
	ctx, cancel := context.WithTimeout(ctx, s.TTL)
	defer cancel()
	first := p.cfg.RenewPause(s.TTL)
	pause := pace.Backoff{First: first, Max: s.TTL / 6}.Ceiling
	type outcome struct {
		from time.Time
		gone error // it is final, so it does not wait for the other attempts
	}
	result, err := hedge.Do(ctx, pause, func(ctx context.Context) (_ outcome, err error) {
		defer p.cfg.Package.Recover(&err)
		from, err := p.cfg.Renew(ctx, s)
		if errors.Is(err, ErrGone) {
			return outcome{gone: err}, nil
		}
		return outcome{from: from}, err
	})
	return result.from, cmp.Or(err, result.gone)
}

// keepAlive renews a session every quarter of its TTL, and sooner on request or
// after a failure.
func (p *Pool[D, T]) keepAlive(s *Session[D, T]) {
	for last, failures := s.Created, 0; ; {
		if failures == 0 {
			s.awaitRenewal(last)
		} else {
			_ = task.Sleep(s.ctx, min(pace.Retry(failures), s.TTL/20))
		}
		if p.endIfUnused(s); s.ctx.Err() != nil {
			return
		}
		last = time.Now()
		if failures++; p.Renew(s.ctx, s) == nil {
			failures = 0
		}
	}
}

func (s *Session[D, T]) awaitRenewal(last time.Time) {
	select {
	case <-s.ctx.Done():
	case <-time.After(s.TTL/4 - time.Since(last)):
	case <-s.wake:
		_ = task.Sleep(s.ctx, s.TTL/20-time.Since(last)) // limits the rate
	}
}

func (p *Pool[D, T]) endIfUnused(s *Session[D, T]) {
	p.cfg.Mutex.Lock()
	defer p.cfg.Mutex.Unlock()
	keep := s.TTL
	if p.current[s.Class] == s {
		keep = max(minIdle, 3*s.TTL)
	}
	if s.ctx.Err() == nil && len(s.members) == 0 && time.Since(s.lastUsed) >= keep {
		p.End(s)
	}
}
