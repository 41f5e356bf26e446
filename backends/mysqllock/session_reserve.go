package mysqllock

import (
	"context"
	"database/sql"
	"maps"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	// shortLease is the TTL below which a holder keeps a second connection open. A renewal can
	// need a read and a write. If the server turns slow, such a lease has no time to send them
	// one after the other, or to wait for a handshake.
	shortLease = 30 * time.Second
	// warmInterval is how often that connection is checked. It is below a pool's usual idle time.
	warmInterval = 10 * time.Second
)

// reserve keeps one connection out of a pool while a lock is held. Otherwise the application
// could use up the pool, or other clients the server's limit, and renewals would wait.
//
// All backends of a pool share one reserve, so that together they take only one connection.
type reserve struct {
	db    *sql.DB
	users int // reserves.mu guards it
	tasks *task.Group
	// private is store.private. The size of such a pool includes the kept connection.
	private bool
	// kept has the connection while no statement uses it. It is filled only under mu.
	kept chan *sql.Conn
	// wanted passes a connection straight to a statement that waits for one; see connect.
	wanted chan *sql.Conn

	mu   sync.Mutex
	held map[heldKey]time.Time // until when
	// Until shortUntil, a short lease is held. warmed is the last check of its second connection.
	shortUntil, warmed time.Time
	timer              *time.Timer // for maintain; nil if none is set
	raisedTo           int         // the limit that raiseLimit has set, or 0
}

type heldKey struct {
	pool *pool
	key  string
}

var reserves = struct {
	mu   sync.Mutex
	byDB map[*sql.DB]*reserve
}{byDB: make(map[*sql.DB]*reserve)}

// joinReserve gives the pool its reserve. leaveReserve must follow.
func (p *pool) joinReserve() {
	reserves.mu.Lock()
	defer reserves.mu.Unlock()
	r := reserves.byDB[p.db]
	if r == nil {
		r = &reserve{
			db: p.db, tasks: task.NewGroup(), held: make(map[heldKey]time.Time),
			kept: make(chan *sql.Conn, 1), wanted: make(chan *sql.Conn),
		}
		reserves.byDB[p.db] = r
	}
	r.users++
	p.reserve = r
}

func (p *pool) leaveReserve() {
	r := p.reserve
	r.change(func() {
		maps.DeleteFunc(r.held, func(k heldKey, _ time.Time) bool { return k.pool == p })
	})
	reserves.mu.Lock()
	defer reserves.mu.Unlock()
	r.users--
	if r.users == 0 {
		delete(reserves.byDB, p.db)
		r.tasks.Stop()
	}
}

// noteHeld notes for how long the pool's backend holds a key, which may be 0.
func (p *pool) noteHeld(key string, d time.Duration) {
	r := p.reserve
	r.change(func() {
		if until := time.Now().Add(d); d < shortLease && until.After(r.shortUntil) {
			r.shortUntil = until
		}
		if d > 0 {
			r.held[heldKey{p, key}] = time.Now().Add(d)
		} else {
			delete(r.held, heldKey{p, key})
		}
	})
}

// change lets edit change the held keys, and returns the connection if none is left.
func (r *reserve) change(edit func()) {
	r.mu.Lock()
	defer r.mu.Unlock()
	edit()
	if len(r.held) == 0 {
		r.restoreLimit()
		if c := r.take(); c != nil {
			_ = c.Close() // it fails only if the connection is closed already
		}
	} else if r.timer == nil {
		r.timer = time.AfterFunc(time.Second, r.maintain)
	}
}

// maintain forgets the locks that have ended without a release, and checks the second connection.
func (r *reserve) maintain() {
	r.change(func() {
		r.timer = nil
		now := time.Now()
		maps.DeleteFunc(r.held, func(_ heldKey, until time.Time) bool { return until.Before(now) })
		if r.inUse() && now.Before(r.shortUntil) && now.Sub(r.warmed) >= warmInterval {
			r.warmed = now
			r.tasks.Go(r.warm)
		}
	})
}

// warm makes sure that the pool has an idle connection, and restarts its idle time.
func (r *reserve) warm() {
	ctx, cancel := context.WithTimeout(r.tasks.Context(), warmInterval)
	defer cancel()
	var err error // a renewal then makes do with one connection
	defer pkg.Recover(&err)
	c, err := r.db.Conn(ctx)
	if err == nil {
		r.giveBack(c)
	}
}

// giveBack keeps an unused connection, or returns it to the pool.
func (r *reserve) giveBack(c *sql.Conn) {
	if !r.keep(c) {
		_ = c.Close() // it fails only if the connection is closed already
	}
}

// take returns the kept connection, or nil. r may be nil.
func (r *reserve) take() *sql.Conn {
	if r == nil {
		return nil
	}
	select {
	case c := <-r.kept:
		return c
	default:
		return nil
	}
}

// inUse reports whether a connection is to be kept. The only connection of a pool is not,
// because the application needs it while it holds the lock. The mutex is held.
func (r *reserve) inUse() bool { return len(r.held) > 0 && r.db.Stats().MaxOpenConnections != 1 }

// keep takes a connection whose statement has ended, or reports false. r may be nil.
func (r *reserve) keep(c *sql.Conn) bool {
	if r == nil {
		return false
	}
	r.mu.Lock()
	defer r.mu.Unlock()
	select {
	case r.wanted <- c:
		return true
	default:
	}
	if !r.inUse() {
		return false
	}
	select {
	case r.kept <- c:
		r.raiseLimit()
		return true
	default:
		return false
	}
}
