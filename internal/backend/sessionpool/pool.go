// Package sessionpool manages sessions that many tickets share: etcd leases and
// Consul sessions. A pool keeps one current session per TTL class, renews all
// its sessions, replaces one whose renewals fail, and destroys unused ones.
//
// The backend's mutex guards the pool, its sessions and their members, so a
// ticket and its session change in one step. Get, Renew, TryRenew and Close lock
// it. The caller must hold it for every other method.
//
// D is the store's data about a session, and T the backend's record of a ticket.
package sessionpool

import (
	"context"
	"fmt"
	"iter"
	"maps"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/hedge"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	// createTimeout limits the creation of a session, which takes several requests.
	// Another attempt starts beside it after each createPause.
	createTimeout  = 30 * time.Second
	createPause    = 5 * time.Second
	destroyTimeout = time.Second
)

// Config connects a pool to a store.
type Config[D, T any] struct {
	Package storeerr.Package
	Mutex   *sync.Mutex
	Tasks   *task.Group

	// Create creates a session and its guard key. If it returns an ID with an
	// error, the pool destroys that session.
	Create func(ctx context.Context, class time.Duration) (Info[D], error)
	// Renew returns a time from which the session lasts for its whole TTL,
	// usually when the request was sent. It returns [ErrGone] if the session has ended.
	Renew func(ctx context.Context, s *Session[D, T]) (time.Time, error)
	// RenewPause returns how long a renewal of a session with this TTL goes without a
	// response before Renew is called again. The earlier call goes on.
	RenewPause func(ttl time.Duration) time.Duration
	// Destroy tries to end a session in the store, where it may be gone already.
	Destroy func(ctx context.Context, id string)

	// Started is called for each new session, with the mutex held.
	Started func(*Session[D, T])
	// Lost is called, with the mutex held, for each ticket that was or may have
	// been attached to a session that has ended.
	Lost func(T)
}

// Pool holds the sessions of one backend.
type Pool[D, T any] struct {
	cfg      Config[D, T]
	current  map[time.Duration]*Session[D, T] // by class
	live     map[string]*Session[D, T]        // by ID, including replaced sessions
	creating map[time.Duration]*creation
}

type creation struct {
	done chan struct{}
	err  error
}

// New returns an empty pool.
func New[D, T any](cfg Config[D, T]) *Pool[D, T] {
	return &Pool[D, T]{
		cfg:      cfg,
		current:  make(map[time.Duration]*Session[D, T]),
		live:     make(map[string]*Session[D, T]),
		creating: make(map[time.Duration]*creation),
	}
}

// Get returns a usable session of a class, and creates it if necessary. Its
// errors satisfy [storeerr.HadNoEffect].
func (p *Pool[D, T]) Get(ctx context.Context, class time.Duration) (*Session[D, T], error) {
	for !p.cfg.Tasks.Stopped() {
		s, c := p.findOrCreate(class)
		if s != nil {
			return s, nil
		}
		select {
		case <-c.done:
			if c.err != nil && !p.cfg.Tasks.Stopped() {
				return nil, c.err
			}
		case <-ctx.Done():
			return nil, storeerr.NotApplied(fmt.Errorf("%s: waiting for a session: %w", p.cfg.Package, ctx.Err()))
		case <-p.cfg.Tasks.Context().Done():
		}
	}
	return nil, storeerr.NotApplied(driver.ErrClosed)
}

func (p *Pool[D, T]) findOrCreate(class time.Duration) (*Session[D, T], *creation) {
	p.cfg.Mutex.Lock()
	defer p.cfg.Mutex.Unlock()
	if s := p.current[class]; s.Lasts(0) {
		s.lastUsed = time.Now()
		s.RenewSoon()
		return s, nil
	}
	c := p.creating[class]
	if c == nil {
		c = &creation{done: make(chan struct{})}
		p.creating[class] = c
		p.cfg.Tasks.Go(func() { p.create(class, c) })
	}
	return nil, c
}

func (p *Pool[D, T]) create(class time.Duration, c *creation) {
	s, surplus, err := p.createOne(class)
	if err == nil && s.Age(time.Now()) > s.TTL/4 {
		// Get would otherwise replace it at once, with one that takes as long.
		if from, err := p.callRenew(s.ctx, s); err == nil && from.After(s.renewed) {
			s.renewed = from
		}
	}
	p.cfg.Mutex.Lock()
	delete(p.creating, class)
	if err == nil {
		p.current[class], p.live[s.ID] = s, s
		p.cfg.Tasks.Go(func() { p.keepAlive(s) })
		p.cfg.Started(s)
	}
	p.cfg.Mutex.Unlock()
	if c.err = err; err != nil && !storeerr.HadNoEffect(err) {
		c.err = storeerr.NotApplied(fmt.Errorf("creating a session: %w", err))
	}
	close(c.done)
	for _, id := range surplus {
		_ = p.destroy(id)
	}
}

// createOne also returns the IDs of the sessions that other attempts have left.
func (p *Pool[D, T]) createOne(class time.Duration) (_ *Session[D, T], surplus []string, _ error) {
	ctx, cancel := context.WithTimeout(p.cfg.Tasks.Context(), createTimeout)
	defer cancel()
	var mu sync.Mutex
	info, err := hedge.Do(ctx, func(int) time.Duration { return createPause }, func(ctx context.Context) (info Info[D], err error) {
		defer p.cfg.Package.Recover(&err)
		info, err = p.cfg.Create(ctx, class)
		mu.Lock()
		defer mu.Unlock()
		if info.ID != "" {
			surplus = append(surplus, info.ID)
		}
		return info, err
	})
	if err != nil {
		return nil, surplus, err
	}
	surplus = slices.DeleteFunc(surplus, func(id string) bool { return id == info.ID })
	return newSession[D, T](p.cfg.Tasks.Context(), info, class), surplus, nil
}

// destroy may fail, because the session also expires by itself.
func (p *Pool[D, T]) destroy(id string) (err error) {
	defer p.cfg.Package.Recover(&err)
	ctx, cancel := context.WithTimeout(context.Background(), destroyTimeout)
	defer cancel()
	p.cfg.Destroy(ctx, id)
	return nil
}

// Lookup returns a session, or nil if it has ended or belongs to another pool.
func (p *Pool[D, T]) Lookup(id string) *Session[D, T] { return p.live[id] }

// All returns the sessions that have not ended.
func (p *Pool[D, T]) All() iter.Seq[*Session[D, T]] { return maps.Values(p.live) }

// End reports a session's tickets as lost. It also destroys the session, since
// only its guard key may be gone. A second call does nothing.
func (p *Pool[D, T]) End(s *Session[D, T]) {
	if s.ended {
		return
	}
	s.ended = true
	s.cancel()
	delete(p.live, s.ID)
	if p.current[s.Class] == s {
		delete(p.current, s.Class)
	}
	for ticket := range s.Tickets() {
		p.cfg.Lost(ticket)
	}
	p.cfg.Tasks.Go(func() { _ = p.destroy(s.ID) })
}

// Close destroys the sessions without tickets and lets the others expire. Call
// it after the task group has been stopped and waited for.
func (p *Pool[D, T]) Close() {
	var destroying sync.WaitGroup
	p.cfg.Mutex.Lock()
	for s := range p.All() {
		if len(s.members) == 0 {
			s.ended = true // a call in flight must not grant a lock on it
			delete(p.live, s.ID)
			destroying.Go(func() { _ = p.destroy(s.ID) })
		}
	}
	p.cfg.Mutex.Unlock()
	destroying.Wait()
}
