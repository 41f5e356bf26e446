package dlm

import (
	"context"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/sharing"
)

// presenceRelease is the timeout for releasing a presence. The manager retries after it.
const presenceRelease = time.Second

// presence makes a standby appear in listings, by holding a lock on a key beside the tick's.
// Nothing else depends on that lock, so it is taken in the background and errors are ignored.
type presence struct {
	takeover *Takeover
	key      string

	tasks   sync.WaitGroup
	active  context.Context // ends with the latest attempt; nil before the first
	cancel  context.CancelFunc
	retryAt time.Time
}

// show takes the lock until ctx ends, unless it is held or requested. A failure is retried after a TTL.
func (p *presence) show(ctx context.Context) {
	if p.active != nil && p.active.Err() == nil || time.Now().Before(p.retryAt) {
		return
	}
	ctx, cancel := context.WithCancel(ctx)
	p.active, p.cancel = ctx, cancel
	p.retryAt = time.Now().Add(p.takeover.cfg.TTL)
	p.tasks.Go(func() {
		defer cancel()
		p.hold(ctx)
	})
}

// hide starts to release the lock.
func (p *presence) hide() {
	if p.cancel != nil {
		p.cancel()
	}
	p.retryAt = time.Time{}
}

// wait returns when the lock has been released. The context of show must have ended.
func (p *presence) wait() { p.tasks.Wait() }

// hold keeps the lock until ctx ends. Without shared locks, the standbys queue for it.
func (p *presence) hold(ctx context.Context) {
	t := p.takeover
	shared := t.m.Properties().SharedMode
	// The window replaces LockConfig.MaxHold, which is meant for the run.
	opts := &AcquireOptions{Shared: shared, NoWait: shared, MaxHold: t.window, role: sharing.StandbyRole}
	lock, err := t.m.Acquire(ctx, p.key, t.cfg.TTL, opts)
	if err != nil {
		return
	}
	select {
	case <-ctx.Done():
	case <-lock.Done():
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), presenceRelease)
	defer cancel()
	_ = t.m.ReleaseLock(ctx, lock) // a lock that stays only lists this standby for one more TTL
}
