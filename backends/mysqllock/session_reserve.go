package mysqllock

import (
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"maps"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
)

// lateConnection is how long a connection may take to open after its statement has found
// another. Nothing waits for it. An aborted handshake would count towards max_connect_errors.
const lateConnection = time.Minute

// reserve keeps one connection out of a pool while a lock is held. Otherwise the application
// could use up the pool, or other clients the server's limit, and renewals would wait.
//
// All backends of a pool share one reserve, so that together they take only one connection.
type reserve struct {
	db    *sql.DB
	users int // reserves.mu guards it
	tasks *task.Group
	// kept has the connection while no statement uses it. It is filled only under mu.
	kept chan *sql.Conn

	mu    sync.Mutex
	held  map[heldKey]time.Time // until when
	timer *time.Timer           // for expire; nil if none is set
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
		r = &reserve{db: p.db, tasks: task.NewGroup(), kept: make(chan *sql.Conn, 1), held: make(map[heldKey]time.Time)}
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
		if c := r.take(); c != nil {
			_ = c.Close() // it fails only if the connection is closed already
		}
	} else if r.timer == nil {
		r.timer = time.AfterFunc(time.Second, r.expire)
	}
}

// expire forgets the locks that have ended without a release.
func (r *reserve) expire() {
	r.change(func() {
		r.timer = nil
		now := time.Now()
		maps.DeleteFunc(r.held, func(_ heldKey, until time.Time) bool { return until.Before(now) })
	})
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
	if !r.inUse() {
		return false
	}
	select {
	case r.kept <- c:
		return true
	default:
		return false
	}
}

// isOpen makes the check that a pool makes before it lends a connection, and closes one that fails.
func isOpen(ctx context.Context, c *sql.Conn) bool {
	return c.Raw(func(conn any) error {
		if resetter, ok := conn.(sqldriver.SessionResetter); ok && resetter.ResetSession(ctx) != nil {
			return sqldriver.ErrBadConn
		}
		return nil
	}) == nil
}

// connect returns the kept connection if it is free. Otherwise it asks the pool, but takes
// the connection of another statement if that ends first.
func (p *pool) connect(ctx context.Context) (*sql.Conn, error) {
	r := p.reserve
	if c := r.take(); c != nil && isOpen(ctx, c) {
		return c, nil
	}
	if r == nil || ctx.Value(priorityKey{}) == nil || !r.mayReturn() {
		return p.db.Conn(ctx)
	}

	var (
		lent     *sql.Conn
		err      error
		answered = make(chan struct{})
	)
	waitsForPool := p.exhausted()
	asking, cancel := context.WithCancel(context.WithoutCancel(ctx))
	go func() {
		defer close(answered)
		defer cancel()
		defer context.AfterFunc(r.tasks.Context(), cancel)()
		defer pkg.Recover(&err)
		lent, err = p.db.Conn(asking)
	}()
	select {
	case <-answered:
		return lent, err
	case <-ctx.Done():
		cancel()
		<-answered
		return lent, err
	case c := <-r.kept:
		if waitsForPool {
			cancel()
		}
		go func() {
			defer time.AfterFunc(lateConnection, cancel).Stop()
			<-answered
			if lent != nil && !r.keep(lent) {
				_ = lent.Close() // it has not been used
			}
		}()
		return c, nil
	}
}

// mayReturn reports whether the next connection that a statement gives back will be kept.
func (r *reserve) mayReturn() bool {
	r.mu.Lock()
	defer r.mu.Unlock()
	return r.inUse()
}

type priorityKey struct{}

// withPriority lets a statement have the next connection that any other has finished with.
func withPriority(ctx context.Context) context.Context {
	return context.WithValue(ctx, priorityKey{}, true)
}
