package zklock

import (
	"context"
	"errors"
	"fmt"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
)

// Backend stores locks in ZooKeeper. It opens its own sessions and replaces them
// when they expire. It is safe for concurrent use.
type Backend struct {
	servers []string
	opts    Options
	root    string // with the chroot
	primary *slot  // serves calls that do not concern a node of this backend
	closed  chan struct{}
	wg      sync.WaitGroup

	mu        sync.Mutex
	ended     bool
	slots     []*slot // the primary slot comes first
	records   map[recordID]*record
	keys      map[string]*keyState
	listeners map[string]*listener
	tidy      map[string]struct{} // keys whose parent may be left without children
	// minded is when the minder last looked; stalled when it last came late, and
	// the process may have been stopped.
	minded, stalled time.Time
	lastToken       int64 // the highest token issued through this backend
	// The server's clock showed serverTime at the time serverSeen.
	serverTime, serverSeen time.Time
}

var (
	_ driver.Backend   = (*Backend)(nil)
	_ driver.Notifier  = (*Backend)(nil)
	_ driver.Inspector = (*Backend)(nil)
	_ driver.Forcer    = (*Backend)(nil)
	_ driver.Checker   = (*Backend)(nil)
)

type recordID struct{ key, owner string }

// record is what is known of one owner on one key. Calls for it take turns, also
// those that were request abandoned: so none of them arrives behind a withdrawal.
type record struct {
	recordID
	turn  chan struct{} // filled by whoever has the turn
	users int

	// What follows is guarded by Backend.mu, and changed by who has the turn, or
	// when the node is gone.

	slot  *slot    // where space for the node is reserved, or nil
	s     *session // whose the node is
	name  string   // of the node, or empty
	mode  driver.Mode
	limit int
	token int64
	held  bool // we know that it holds the key
	since time.Time
	// proven says that the node was there when what stood before it had gone.
	proven bool
	// leaving says that the node is being removed.
	leaving bool
	// unsure says that there may be a node: a request was not answered.
	unsure bool
	// alone says that there was no other node when we last looked.
	alone bool
	// woken says that a node was seen to go that this one waited for.
	woken    bool
	manager  string
	watching []*watch
	watched  bool // we are told when the node goes
}

// keyState is what the records of one key share.
type keyState struct {
	records int
	// gate is filled by whoever makes a node, so that those who would only get in
	// each other's way do it in turn.
	gate chan struct{}
}

// clear forgets the node. The mutex is held.
func (r *record) clear() {
	r.unwatch()
	r.s, r.name, r.token, r.held, r.unsure, r.alone, r.woken, r.watched = nil, "", 0, false, false, false, false, false
	r.proven, r.leaving = false, false
}

// unwatch forgets whom the record waits for. The mutex is held.
func (r *record) unwatch() {
	for _, w := range r.watching {
		delete(w.waiters, r)
	}
	r.watching = r.watching[:0]
}

// New returns a backend with a session of its own at the ensemble of these
// servers, each host:port, or host for port 2181. It connects in the background,
// so that servers which cannot be reached are an error of the calls.
func New(servers []string, opts *Options) (*Backend, error) {
	list, err := checkServers(servers)
	if err != nil {
		return nil, err
	}
	o, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	now := time.Now()
	b := &Backend{
		servers: list, opts: o, root: o.Chroot + o.Root, closed: make(chan struct{}),
		records: make(map[recordID]*record), keys: make(map[string]*keyState), listeners: make(map[string]*listener),
		tidy: make(map[string]struct{}), minded: now, stalled: now,
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.primary, err = b.addSlot(); err != nil {
		return nil, err
	}
	b.wg.Go(b.mind)
	return b, nil
}

// NewLockManager returns a manager over a new backend. A nil cfg or nil opts mean
// the defaults.
func NewLockManager(servers []string, cfg *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := New(servers, opts)
	if err != nil {
		return nil, err
	}
	m, err := dlm.NewManager(b, cfg)
	if err != nil {
		return nil, errors.Join(err, b.Close())
	}
	return m, nil
}

// Properties implements [driver.Backend].
func (b *Backend) Properties() driver.Properties {
	return driver.Properties{
		Name:          "zookeeper",
		Tokens:        driver.TokensStrict,
		FairQueue:     true,
		SharedMode:    true,
		Permits:       true,
		SessionLeases: true,
	}
}

// Close implements [driver.Backend]. It ends the sessions, and with them all grants
// and tickets.
func (b *Backend) Close() error {
	b.mu.Lock()
	if !b.ended {
		b.ended = true
		close(b.closed)
		for _, sl := range b.slots {
			b.end(sl.session)
		}
	}
	b.mu.Unlock()
	b.wg.Wait()
	return nil
}

func (b *Backend) parent(key string) string     { return b.root + "/" + escape(key, true) }
func (b *Backend) path(key, name string) string { return b.parent(key) + "/" + name }

// enter begins a call.
func (b *Backend) enter(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("%w: %w", driver.ErrNotApplied, err)
	}
	select {
	case <-b.closed:
		return driver.ErrClosed
	default:
		return nil
	}
}

// detached runs f, which uses the client and may wait longer than the context
// allows: then f goes on, and is to stop before its next request.
func detached[T any](ctx context.Context, b *Backend, f func() (T, error)) (T, error) {
	type answer struct {
		value T
		err   error
	}
	done := make(chan answer, 1)
	go func() {
		var a answer
		defer func() {
			if p := recover(); p != nil {
				a.err = fmt.Errorf("zklock: the client panicked: %v", p)
			}
			done <- a
		}()
		a.value, a.err = f()
	}()
	var none T
	select {
	case a := <-done:
		if a.err != nil {
			if b.enter(context.Background()) != nil {
				return none, fmt.Errorf("%w: %w", driver.ErrClosed, a.err)
			}
		}
		return a.value, a.err
	case <-ctx.Done():
		return none, fmt.Errorf("zklock: %w: %w", errNoReply, b.withOutage(ctx.Err()))
	case <-b.closed:
		return none, driver.ErrClosed
	}
}

// alive says whether a call may make its next request.
func alive(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("zklock: request abandoned: %w", err)
	}
	return nil
}

// withRecord runs f when it is the owner's turn, on the session of the slot that
// pick returns.
func withRecord[T any](ctx context.Context, b *Backend, id recordID, pick func(*record) (*slot, error), f func(s *session, r *record) (T, error)) (T, error) {
	var none T
	if err := b.enter(ctx); err != nil {
		return none, err
	}
	r := b.use(id)
	select {
	case r.turn <- struct{}{}:
	default:
		select {
		case r.turn <- struct{}{}:
		case <-ctx.Done():
			b.leave(r)
			return none, fmt.Errorf("%w: zklock: an earlier request is still pending: %w", driver.ErrNotApplied, b.withOutage(ctx.Err()))
		case <-b.closed:
			b.leave(r)
			return none, driver.ErrClosed
		}
	}
	var s *session
	sl, err := pick(r)
	if err == nil {
		s, err = b.ready(ctx, sl)
	}
	if err != nil {
		<-r.turn
		b.leave(r)
		return none, err
	}
	return detached(ctx, b, func() (T, error) {
		defer b.leave(r)
		defer func() { <-r.turn }()
		b.mu.Lock()
		if r.s != nil && r.s != s {
			r.clear()
		}
		b.mu.Unlock()
		return f(s, r)
	})
}

// use returns an owner's record, which stays until leave.
func (b *Backend) use(id recordID) *record {
	b.mu.Lock()
	defer b.mu.Unlock()
	r := b.records[id]
	if r == nil {
		r = &record{recordID: id, turn: make(chan struct{}, 1)}
		b.records[id] = r
		k := b.keys[id.key]
		if k == nil {
			k = &keyState{gate: make(chan struct{}, 1)}
			b.keys[id.key] = k
		}
		k.records++
	}
	r.users++
	return r
}

func (b *Backend) leave(r *record) {
	b.mu.Lock()
	defer b.mu.Unlock()
	r.users--
	b.forget(r)
}

// forget drops a record that nothing is known of. The mutex is held.
func (b *Backend) forget(r *record) {
	if r.users > 0 || r.name != "" || r.unsure || b.records[r.recordID] != r {
		return
	}
	delete(b.records, r.recordID)
	r.unreserve()
	k := b.keys[r.key]
	if k.records--; k.records == 0 {
		delete(b.keys, r.key)
		for _, sl := range b.slots {
			delete(sl.session.views, r.key)
		}
	}
}

// Acquire implements [driver.Backend].
func (b *Backend) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	a := acquisition{ctx: ctx, b: b, req: req, start: time.Now()}
	return withRecord(ctx, b, recordID{req.Key, req.Owner}, b.reserve, func(s *session, r *record) (driver.Lease, error) {
		a.s, a.r = s, r
		lease, err := a.run()
		return lease, a.outcome(err)
	})
}
