package pglock

import (
	"context"
	"sync/atomic"

	"github.com/go-dlm/dlm/internal/backend/task"
)

// ownedPool is a pool that only the backend uses. While calls do not overlap, they share
// one connection: the listener takes it out of the pool and lends it to requests.
type ownedPool struct {
	pgxPool
	renewals   *sidePool
	keepOpen   bool // the configuration asks for a minimum of connections
	listener   *atomic.Pointer[listenConn]
	overlapped atomic.Bool // since the last trim
}

func (p *ownedPool) borrow(ctx context.Context) (conn, error) {
	u := p.pgxPool.usage()
	if u.open == 0 {
		if c, err := p.listener.Load().borrow(ctx); c != nil || err != nil {
			return c, err
		}
	}
	if u.idle == 0 || u.idle < u.open {
		p.overlapped.Store(true)
	}
	return p.pgxPool.borrow(ctx)
}

// usage counts the listener's connection if requests would use it.
func (p *ownedPool) usage() poolUsage {
	u := p.pgxPool.usage()
	if l := p.listener.Load(); l != nil && u.open == 0 {
		u.open = 1
		if l.available.Load() {
			u.idle = 1
		}
	}
	return u
}

// trim closes one connection if no calls have overlapped since the last trim, unless the
// pool would have fewer than keep. One at a time leaves most of them to a program whose
// calls come in bursts.
func (p *ownedPool) trim(keep int) {
	if p.overlapped.Swap(false) || p.keepOpen {
		return
	}
	open, renewals := p.pgxPool.usage().open, p.renewals.current()
	switch {
	case open > keep:
		p.closeOne()
	case open == keep && renewals != nil:
		renewals.closeOne()
	}
}

// trimWithoutListener keeps one connection for a manager that has never waited. A listener
// calls trim itself, whenever its own connection has passed a test.
func (p *ownedPool) trimWithoutListener(ctx context.Context) {
	for task.Sleep(ctx, pingInterval) == nil {
		if p.listener.Load() == nil {
			p.trim(1)
		}
	}
}

// sharedRenewals uses the only connection of an ownedPool while that is idle.
type sharedRenewals struct {
	connPool // the dedicated one
	main     *ownedPool
}

func (p sharedRenewals) choose() connPool {
	if u := p.main.usage(); u.open == 0 || u.open == 1 && u.idle == 1 {
		return p.main
	}
	return p.connPool
}

func (p sharedRenewals) borrow(ctx context.Context) (conn, error) {
	if u := p.main.usage(); u.idle < u.open {
		p.main.overlapped.Store(true)
	}
	return p.choose().borrow(ctx)
}

func (p sharedRenewals) usage() poolUsage { return p.choose().usage() }
