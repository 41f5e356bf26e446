package etcdlock

import (
	"context"
	"crypto/rand"
	"fmt"
	"maps"
	mathrand "math/rand/v2"
	"slices"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/flow"
)

// Backend keeps locks in an etcd cluster. It is safe for concurrent use.
type Backend struct {
	client *clientv3.Client
	opts   Options
	name   string // in the names of its tickets

	ctx    context.Context // ends with the backend
	cancel context.CancelFunc
	tasks  sync.WaitGroup
	wake   chan struct{} // of the goroutine that renews leases; has room for one

	// Acquisitions and releases do not share requests: a full database refuses
	// the ones and takes the others.
	acquiring, releasing sharer

	trying  *flow.Turns // for a lock's permits, without waiting
	looking *flow.Turns // at a lock

	mu        sync.Mutex
	ended     bool
	version   string // of the server, once it has been accepted
	revision  int64  // the highest seen in a transaction or watch response
	renewing  bool   // the goroutine that renews leases runs
	entries   map[id]*entry
	slots     map[string]*slots  // by lock
	doomed    map[made]struct{}  // tickets that are being deleted
	removed   int64              // since this revision none is there that was deleted so
	sessions  map[int64]*session // the newest of each class
	retired   map[*session]struct{}
	byLease   map[clientv3.LeaseID]*session // all that have not ended
	making    map[int64]*making
	listeners map[string]*listener
	missed    map[string][]driver.Event // losses that await a manager's next Listen
}

var (
	_ driver.Backend   = (*Backend)(nil)
	_ driver.Notifier  = (*Backend)(nil)
	_ driver.Inspector = (*Backend)(nil)
	_ driver.Forcer    = (*Backend)(nil)
	_ driver.Checker   = (*Backend)(nil)

	_ driver.MultiAcquirer = (*Backend)(nil)
)

// id tells what one owner has on one key.
type id struct{ key, owner string }

// made is one ticket, whoever else had or gets its name; or with an owner in place of the
// revision, whatever he may have made under that name.
type made struct {
	name  string
	rev   int64
	owner string
}

// entry is what this backend knows of a ticket that it has made, or tries to.
// It is guarded by Backend.mu, but for its first fields, which do not change.
type entry struct {
	id
	mode  driver.Mode
	limit int

	manager string
	name    string // of its key in etcd
	slot    int    // in the name
	slotted bool   // the name is one of this backend's

	made    time.Time // when it was first asked for
	ttl     time.Duration
	asked   time.Time // when the last Acquire began
	rev     int64     // create revision: ticket and token; 0 if it is not known to exist
	mod     int64     // revision of its last write that is known
	created time.Time // when rev became known
	granted bool
	session *session
	// drift are the leases to which it may have been moved instead, by requests that were
	// not answered.
	drift []*session
	// unsure are the leases in whose name a request that was not answered may
	// still make the ticket.
	unsure map[*session]struct{}

	// What follows belongs to the listener.

	tracked *trackedLock
	looked  time.Time // when its position was last read from the server
	release bool      // it is being given up
}

const (
	// maxLooks is how often a call looks again because something has changed.
	maxLooks = 50
	// maxLooking is how many calls about one lock ask the store at the same time.
	// Each may have to list all who wait for the lock. If a thousand ask at once,
	// the last answer comes when its caller has given up and asks again, and the
	// renewals of leases are as late. A call that has not been sent costs nothing.
	maxLooking = 16
	// front is how near to the head a waiter always asks the store; those behind
	// are told again what they were told before, for up to trust, as long as the
	// watch stands that tells when they move up.
	front = 3
	trust = 30 * time.Second
	// nameLength is how much of a name two backends have to share by chance to get in
	// each other's way, which they would notice.
	nameLength = 10
	// closePatience bounds the last calls of a backend.
	closePatience = time.Second
)

// New returns a backend over a client, which remains the caller's to close. It
// asks the server nothing yet.
func New(client *clientv3.Client, opts *Options) (*Backend, error) {
	if client == nil || client.ActiveConnection() == nil {
		return nil, invalidf("client is nil")
	}
	o, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	b := &Backend{
		client: client, opts: o, name: rand.Text()[:nameLength],
		wake:    make(chan struct{}, 1),
		entries: make(map[id]*entry), slots: make(map[string]*slots), doomed: make(map[made]struct{}), sessions: make(map[int64]*session), retired: make(map[*session]struct{}),
		byLease: make(map[clientv3.LeaseID]*session), making: make(map[int64]*making), listeners: make(map[string]*listener),
		trying: flow.NewTurns(1), looking: flow.NewTurns(maxLooking),
	}
	b.ctx, b.cancel = context.WithCancel(context.Background())
	b.acquiring.init(b.ctx, b.commit)
	b.releasing.init(b.ctx, b.commit)
	return b, nil
}

// NewLockManager returns a manager over a client, which remains the caller's to
// close. A nil cfg or nil opts mean the defaults.
func NewLockManager(client *clientv3.Client, cfg *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := New(client, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(b, cfg)
}

// task runs something in the background, unless the backend is closed. The mutex
// is held.
func (b *Backend) task(f func()) {
	if !b.ended {
		b.tasks.Go(f)
	}
}

// Properties implements [driver.Backend].
func (b *Backend) Properties() driver.Properties {
	return driver.Properties{
		Name:          "etcd",
		Tokens:        driver.TokensStrict,
		MinTTL:        time.Second,
		FairQueue:     true,
		SharedMode:    true,
		Permits:       true,
		MultiAcquire:  true,
		SessionLeases: true,
	}
}

// enter begins a call.
func (b *Backend) enter(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("%w: %w", driver.ErrNotApplied, err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.ended {
		return driver.ErrClosed
	}
	if !b.renewing {
		b.renewing = true
		b.tasks.Go(b.keepAlive)
	}
	return nil
}

// Acquire implements [driver.Backend].
func (b *Backend) Acquire(ctx context.Context, req driver.Request) (_ driver.Lease, err error) {
	defer func() { err = b.diagnose(err) }()
	if err := b.enter(ctx); err != nil {
		return driver.Lease{}, err
	}
	a := acquisition{b: b, ctx: ctx, req: &req, start: time.Now()}
	if !req.Enqueue && req.Limit > 1 {
		// Whether there is a permit to be had can only be seen, and the attempt
		// fails if somebody else makes one at the same time: not we ourselves.
		leave, err := b.trying.Take(ctx, req.Key)
		if err != nil {
			return driver.Lease{}, err
		}
		defer leave()
	}
	for n := range maxLooks {
		if n > 5 {
			pause(ctx, mathrand.N(time.Duration(min(n, 20))*time.Millisecond))
		}
		lease, again, err := a.look()
		if !again {
			a.leave(err)
			return lease, err
		}
	}
	err = fmt.Errorf("%w: etcdlock: too many concurrent changes to key %q", driver.ErrNotApplied, req.Key)
	a.leave(err)
	return driver.Lease{}, err
}

// pause waits for a time or the end of the context.
func pause(ctx context.Context, d time.Duration) {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-ctx.Done():
	case <-timer.C:
	}
}

// acquisition is one call of Acquire.
type acquisition struct {
	b     *Backend
	ctx   context.Context
	req   *driver.Request
	start time.Time
	e     *entry
	name  string // of its ticket
	// seen is the revision at which a key with permits was last seen to have one
	// to give.
	seen int64
}

// leave forgets the entry if nothing is left of it.
func (a *acquisition) leave(err error) {
	if err == nil || a.e == nil {
		return
	}
	a.b.mu.Lock()
	defer a.b.mu.Unlock()
	if a.e.rev == 0 && len(a.e.fences()) == 0 {
		a.b.forget(a.e)
	}
}

// fences are the leases in whose name a request that was not answered may still make the
// ticket. The mutex is held.
func (e *entry) fences() []*session {
	maps.DeleteFunc(e.unsure, func(s *session, _ struct{}) bool { return s.ended })
	return slices.Collect(maps.Keys(e.unsure))
}

// forget drops an entry, whose ticket is gone. If the owner asks again, he gets another
// entry. The mutex is held.
func (b *Backend) forget(e *entry) {
	b.attach(e, nil)
	e.untrack()
	e.rev, e.granted = 0, false
	if b.entries[e.id] != e {
		return
	}
	delete(b.entries, e.id)
	if len(e.fences()) > 0 {
		b.fenceOff(e)
	} else {
		b.leaveSlot(e)
	}
}

// fenceOff sees to it that nothing is left of requests that were not answered, once their
// entry is forgotten. The owner may have a new ticket by then, so nothing is deleted for
// being his: the name stays out of use, and what was made under it is doomed by its
// revision. The mutex is held.
func (b *Backend) fenceOff(e *entry) {
	name := e.name
	whatever := made{name: name, owner: e.owner}
	b.doomed[whatever] = struct{}{}
	b.task(func() {
		b.insist(func(ctx context.Context) error {
			_, err := b.fenced(ctx, e, name, created(name, 0))
			return err
		})
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.doomed, whatever)
		b.leaveSlot(e)
	})
}

// enter finds the owner's entry, or makes it. It fails if the owner uses the key
// in another way.
func (a *acquisition) enter() (rev int64, err error) {
	b, req := a.b, a.req
	b.mu.Lock()
	defer b.mu.Unlock()
	e := b.entries[id{req.Key, req.Owner}]
	if e != nil && (e.mode != req.Mode || e.limit != req.Limit) {
		if e.rev != 0 || len(e.fences()) > 0 {
			return 0, b.otherKind(req)
		}
		b.forget(e)
		e = nil
	}
	if e == nil {
		e = &entry{
			id: id{req.Key, req.Owner}, manager: req.Manager, mode: req.Mode, limit: req.Limit, made: a.start,
		}
		b.takeSlot(e)
		b.entries[e.id] = e
	}
	e.ttl, e.asked, e.manager, e.release = req.TTL, a.start, req.Manager, false
	a.e, a.name = e, e.name
	return e.rev, nil
}

func (b *Backend) otherKind(req *driver.Request) error {
	return invalidf("owner holds or awaits key %q in another mode or with another limit", req.Key)
}

// look asks the store once. It says whether to look again.
func (a *acquisition) look() (driver.Lease, bool, error) {
	rev, err := a.enter()
	if err != nil {
		return driver.Lease{}, false, err
	}
	if rev != 0 {
		return a.lookAgain(rev)
	}
	return a.create()
}

// lookAgain looks at the ticket that the owner has, which needs no write.
func (a *acquisition) lookAgain(rev int64) (driver.Lease, bool, error) {
	b, req := a.b, a.req
	b.mu.Lock()
	place, known := a.e.cachedPlace()
	holds := a.e.granted && a.e.rev == rev && !a.e.lasts(req.TTL)
	b.mu.Unlock()
	if holds {
		// It has been told so, and is to have another lease.
		return a.confirm(rev)
	}
	if known && req.Enqueue {
		return driver.Lease{}, false, &place
	}
	return a.list(rev)
}

// list looks at all tickets up to that which the owner has.
func (a *acquisition) list(rev int64) (driver.Lease, bool, error) {
	b, req := a.b, a.req
	leave, err := b.looking.Take(a.ctx, req.Key)
	if err != nil {
		return driver.Lease{}, false, a.readFailed(a.ctx.Err())
	}
	base := limitBase(b.opts.Prefix, req.Key, req.Limit)
	resp, err := b.client.Get(a.ctx, base, clientv3.WithRange(after(base)), byCreation, clientv3.WithMaxCreateRev(rev))
	leave()
	if err != nil {
		return driver.Lease{}, false, a.readFailed(err)
	}
	list, err := parseTickets(b.opts.Prefix, resp.Kvs)
	if err != nil {
		return driver.Lease{}, false, a.reject(err)
	}
	if n := len(list); n > 0 && list[n-1].rev == rev && list[n-1].owner == req.Owner {
		return a.decide(list, resp.Header.Revision)
	}
	// It was deleted, or its lease has ended.
	b.mu.Lock()
	defer b.mu.Unlock()
	if a.e.rev == rev {
		b.forget(a.e)
	}
	return driver.Lease{}, true, nil
}

// readFailed is the error for a question that had no effect, but on a ticket
// that exists.
func (a *acquisition) readFailed(err error) error {
	return classify(a.ctx, err, lockBase(a.b.opts.Prefix, a.req.Key))
}

// create makes the ticket unless there is one, and sees who is before it, in one
// transaction.
func (a *acquisition) create() (driver.Lease, bool, error) {
	b, req, e := a.b, a.req, a.e
	prefix := b.opts.Prefix
	long, err := b.session(a.ctx, class(req.TTL))
	if err != nil {
		return driver.Lease{}, false, err
	}
	short := long
	if wait := min(req.TTL, b.opts.WaiterTTL); req.Enqueue && class(wait) < long.class {
		if short, err = b.session(a.ctx, class(wait)); err != nil {
			return driver.Lease{}, false, err
		}
	}

	base, end := lockBase(prefix, req.Key), lockEnd(prefix, req.Key)
	mine := limitBase(prefix, req.Key, req.Limit)
	leave, err := b.looking.Take(a.ctx, req.Key)
	if err != nil {
		return driver.Lease{}, false, err
	}
	// Without waiting, a lock of one's own is to be had only if there is no ticket
	// at all, which is one comparison.
	only := !req.Enqueue && req.Limit == 1 && req.Mode == driver.Exclusive
	var conds []clientv3.Cmp
	if only {
		conds = append(conds, empty(base, end))
	} else {
		conds = append(conds, clientv3.Compare(clientv3.CreateRevision(a.name), "=", 0), empty(base, mine), empty(after(mine), end))
	}
	b.mu.Lock()
	fences := []fence{{long.name, long.fence}}
	if short != long {
		fences = append(fences, fence{short.name, short.fence})
	}
	b.mu.Unlock()
	// Nothing of this range may be there for the lock to be had at once.
	blocker := mine
	if req.Mode == driver.Shared {
		blocker = modeBase(prefix, req.Key, 1, driver.Exclusive)
	}
	data := value{req.Owner, req.TTL, e.made}.String()
	put := clientv3.OpPut(a.name, data, clientv3.WithLease(long.id))
	list := clientv3.OpGet(mine, clientv3.WithRange(after(mine)), byCreation)
	var then []clientv3.Op
	switch {
	case only:
		then = []clientv3.Op{put}
	case !req.Enqueue && a.seen > 0:
		conds = append(conds, clientv3.Compare(clientv3.CreateRevision(mine).WithRange(after(mine)), "<", a.seen+1))
		then = []clientv3.Op{list, put}
	case !req.Enqueue:
		conds = append(conds, empty(blocker, after(blocker)))
		then = []clientv3.Op{list, put}
	case short == long:
		then = []clientv3.Op{list, put}
	default:
		// Those who have to wait get the lease that does not hold up others for
		// long when they die.
		wait := clientv3.OpPut(a.name, data, clientv3.WithLease(short.id))
		then = []clientv3.Op{list, clientv3.OpTxn(
			[]clientv3.Cmp{empty(blocker, after(blocker))}, []clientv3.Op{put}, []clientv3.Op{wait})}
	}
	resp, rev, err := b.acquiring.do(a.ctx, req.Key, false, condition{
		conds: conds, fences: fences, then: then,
		otherwise: func() []clientv3.Op {
			ops := []clientv3.Op{clientv3.OpGet(base, clientv3.WithRange(end), byCreation)}
			for _, f := range fences {
				ops = append(ops, clientv3.OpGet(f.name, clientv3.WithKeysOnly()))
			}
			return ops
		},
		rights: func() []clientv3.Op {
			return []clientv3.Op{clientv3.OpGet(base, clientv3.WithRange(end)), clientv3.OpPut(a.name, "")}
		},
	})
	leave()
	if err != nil {
		return a.createFailed(err, long, short)
	}
	if !resp.Succeeded {
		return a.notCreated(resp, rev, long, short)
	}
	var tickets []ticket
	s := long
	if !only {
		tickets, err = parseTickets(prefix, resp.Responses[0].GetResponseRange().Kvs)
		if nested := resp.Responses[1].GetResponseTxn(); nested != nil && !nested.Succeeded {
			s = short
		}
	}
	own := ticket{name: a.name, key: req.Key, mode: req.Mode, limit: req.Limit, rev: rev, value: value{owner: req.Owner}}
	if !a.exists(rev, s) {
		return driver.Lease{}, true, nil
	}
	if err != nil {
		return driver.Lease{}, false, a.reject(err)
	}
	return a.decide(append(tickets, own), rev)
}

// exists notes that the ticket was made on a lease, unless that has ended meanwhile, or the
// owner's entry is forgotten.
func (a *acquisition) exists(rev int64, s *session) bool {
	b, e := a.b, a.e
	b.mu.Lock()
	defer b.mu.Unlock()
	if s.ended || b.entries[e.id] != e {
		b.doom(a.name, rev)
		return false
	}
	e.untrack() // what it waited for with a former ticket
	e.name = a.name
	e.exists(rev, rev)
	b.attach(e, s)
	return true
}

var byCreation = clientv3.WithSort(clientv3.SortByCreateRevision, clientv3.SortAscend)

// empty is true if a range is.
func empty(from, to string) clientv3.Cmp {
	return clientv3.Compare(clientv3.CreateRevision(from).WithRange(to), "=", 0)
}

// createFailed notes what may have been left.
func (a *acquisition) createFailed(err error, sessions ...*session) (driver.Lease, bool, error) {
	b := a.b
	if gone(err) {
		b.endDead(a.ctx, sessions...)
		return driver.Lease{}, true, nil
	}
	err = classify(a.ctx, err, lockBase(b.opts.Prefix, a.req.Key))
	if is(err, ProblemNoSpace) {
		// The server also says so of the very request with which the space ran out,
		// after it was carried out. As it is over, a look tells, and it takes no fence
		// to undo it.
		if resp, lookErr := b.client.Get(a.ctx, a.name); lookErr != nil {
			err = fmt.Errorf("etcdlock: the ticket may have been created: %v", err)
		} else {
			b.mu.Lock()
			b.doomOwn(a.req.Owner, resp.Kvs)
			b.mu.Unlock()
		}
	}
	if !certain(err) {
		b.mu.Lock()
		defer b.mu.Unlock()
		if a.e.unsure == nil {
			a.e.unsure = make(map[*session]struct{})
		}
		for _, s := range sessions {
			a.e.unsure[s] = struct{}{}
		}
	}
	return driver.Lease{}, false, err
}

// notCreated finds out what stood in the way.
func (a *acquisition) notCreated(resp *pb.TxnResponse, rev int64, long, short *session) (driver.Lease, bool, error) {
	b, req, e := a.b, a.req, a.e
	fenced, occupied := false, false
	sessions := []*session{long}
	if short != long {
		sessions = append(sessions, short)
	}
	for i, s := range sessions {
		fenced = b.refence(s, resp.Responses[1+i].GetResponseRange().Kvs) || fenced
	}
	list, err := parseTickets(b.opts.Prefix, resp.Responses[0].GetResponseRange().Kvs)
	if err != nil {
		return driver.Lease{}, false, a.reject(err)
	}
	for i, t := range list {
		switch {
		case t.owner != req.Owner:
			occupied = occupied || t.name == a.name
		case t.mode != req.Mode || t.limit != req.Limit:
			return driver.Lease{}, false, b.otherKind(req)
		default:
			// It is there since a call that was not answered, or made by another
			// client.
			b.mu.Lock()
			found := rev >= b.removed && b.find(e, &t)
			b.mu.Unlock()
			if !found {
				return driver.Lease{}, true, nil
			}
			return a.decide(list[:i+1], rev)
		}
	}
	if occupied {
		b.mu.Lock()
		if len(e.fences()) > 0 {
			b.forget(e) // a ticket may still be made under this name
		} else {
			b.changeSlot(e)
		}
		b.mu.Unlock()
	}
	if len(list) > 0 && list[0].limit != req.Limit {
		return driver.Lease{}, false, &driver.LimitError{Key: req.Key, Want: req.Limit, Have: list[0].limit}
	}
	switch {
	case fenced || req.Enqueue:
		return driver.Lease{}, true, nil
	case len(list) < req.Limit && req.Limit > 1:
		a.seen = rev
		return driver.Lease{}, true, nil
	}
	probe := ticket{mode: req.Mode, limit: req.Limit}
	list = append(list, probe)
	if i := len(list) - 1; holders(list) <= i {
		return driver.Lease{}, false, &driver.HeldError{Holder: list[0].owner, Token: list[0].rev}
	}
	return driver.Lease{}, true, nil
}

// refence takes note of the key of a lease. It says whether that has changed.
func (b *Backend) refence(s *session, kvs []*mvccpb.KeyValue) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	switch {
	case len(kvs) == 0:
		b.end(s)
	case kvs[0].ModRevision > s.fence:
		s.fence = kvs[0].ModRevision
	default:
		return false
	}
	return true
}

// exists notes that there is a new ticket.
func (e *entry) exists(rev, mod int64) {
	e.rev, e.mod, e.granted, e.created = rev, mod, false, time.Now()
}

// find takes note of an owner's ticket, unless that is being deleted, or the entry is
// forgotten. The mutex is held.
func (b *Backend) find(e *entry, t *ticket) bool {
	if b.isDoomed(t) || b.entries[e.id] != e {
		return false
	}
	if e.rev != t.rev {
		e.untrack()
		b.attach(e, b.byLease[t.lease])
		e.exists(t.rev, t.mod)
	}
	if e.name != t.name {
		b.leaveSlot(e)
		e.name = t.name
	}
	return true
}

// reject fails an acquisition that has met an unknown record, and withdraws the
// ticket that it may have created.
func (a *acquisition) reject(cause error) error {
	a.b.mu.Lock()
	pending := !a.e.granted && (a.e.rev != 0 || len(a.e.fences()) > 0)
	a.b.mu.Unlock()
	if pending {
		if err := a.b.withdraw(a.ctx, driver.Lease{Key: a.req.Key, Owner: a.req.Owner}); err != nil {
			return unconfirmed(a.ctx, err)
		}
	}
	return cause
}

// decide grants or refuses the owner's ticket, which is the last of a list read at
// revision rev.
func (a *acquisition) decide(list []ticket, rev int64) (driver.Lease, bool, error) {
	b, e, place := a.b, a.e, lastPlace(list)
	if place.Position == 0 {
		return a.confirm(place.Ticket)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if e.rev != place.Ticket || e.granted {
		return driver.Lease{}, true, nil // deleted or granted since the read
	}
	e.looked = time.Now()
	b.trackWaiter(e, list, rev)
	if !e.lasts(0) {
		// Its lease will end, and it must not lose its place.
		from, created := e.session, e.rev
		b.task(func() { b.rescue(e, created, from) })
	}
	return driver.Lease{}, false, &place
}

// lasts says whether a ticket belongs to a lease that does for a lock with this TTL,
// whichever it is.
func (e *entry) lasts(ttl time.Duration) bool {
	now := time.Now()
	good := func(s *session) bool { return s != nil && s.ttl >= ttl && s.usable(now) }
	return good(e.session) && !slices.ContainsFunc(e.drift, func(s *session) bool { return !good(s) })
}

// term is how long a ticket lasts at least, and how long before a moment that began. It has
// a lease.
func (e *entry) term(start time.Time) (ttl, age time.Duration) {
	ttl, age = e.session.ttl, e.session.age(start)
	for _, s := range e.drift {
		ttl, age = min(ttl, s.ttl), max(age, s.age(start))
	}
	return ttl, age
}

// confirm puts a ticket that holds the lock on a lease that is long enough.
func (a *acquisition) confirm(rev int64) (driver.Lease, bool, error) {
	b, req, e := a.b, a.req, a.e
	b.mu.Lock()
	from, fits := e.session, e.lasts(req.TTL)
	b.mu.Unlock()
	if !fits {
		s, err := b.session(a.ctx, max(class(req.TTL), b.classOf(from)))
		if err != nil {
			return driver.Lease{}, false, unconfirmed(a.ctx, err)
		}
		done, err := b.move(a.ctx, e, rev, from, s)
		if err != nil {
			return driver.Lease{}, false, unconfirmed(a.ctx, err)
		}
		if !done {
			return driver.Lease{}, true, nil
		}
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if e.rev != rev || e.session == nil {
		return driver.Lease{}, true, nil
	}
	e.granted = true
	b.trackLater(e)
	ttl, age := e.term(a.start)
	return driver.Lease{Key: req.Key, Owner: req.Owner, Token: rev, TTL: ttl, Mode: req.Mode, Age: age}, false, nil
}

// unconfirmed makes an error that says "had no effect" one that does not: the
// ticket is there.
func unconfirmed(ctx context.Context, err error) error {
	switch {
	case ctx.Err() != nil:
		return fmt.Errorf("etcdlock: no response: %w", ctx.Err())
	case certain(err):
		return fmt.Errorf("etcdlock: the ticket exists, but the grant is not confirmed: %v", err)
	}
	return err
}

func (b *Backend) classOf(s *session) int64 {
	if s == nil {
		return 0
	}
	return s.class
}

// rescue puts a waiter's ticket on another lease, as the one that it belongs to is about to
// end. The waiter may be granted the lock meanwhile, and be told how long that lasts: the new
// lease is no shorter.
func (b *Backend) rescue(e *entry, rev int64, from *session) {
	ctx, cancel := context.WithTimeout(b.ctx, sessionPatience)
	defer cancel()
	b.mu.Lock()
	want := max(class(min(e.ttl, b.opts.WaiterTTL)), b.classOf(from))
	b.mu.Unlock()
	if s, err := b.session(ctx, want); err == nil {
		_, _ = b.move(ctx, e, rev, from, s) // or it is tried again with the next question
	}
}

// move puts a ticket on another lease; it keeps its create revision. It returns false if
// the ticket is gone, or was moved otherwise: then what to do has to be decided anew.
func (b *Backend) move(ctx context.Context, e *entry, rev int64, from, to *session) (bool, error) {
	b.mu.Lock()
	m, ok := b.newMove(e, rev, from, to)
	b.mu.Unlock()
	if !ok {
		return false, nil
	}
	resp, at, err := b.commit(ctx, m.condition)
	if err != nil {
		return false, b.moveFailed(ctx, err, m)
	}
	done, _ := b.moved(m, resp, at)
	return done, nil
}

// move is a transaction that puts a ticket on another lease. It compares the last write
// that is known, so that of several moves of which some were not answered only one is
// carried out.
type move struct {
	condition
	e    *entry
	name string
	rev  int64
	s    *session
}

// newMove prepares a move, unless the ticket has left the lease from which it is to go. To
// make another takes time, in which the ticket may have got a longer one. The mutex is held.
func (b *Backend) newMove(e *entry, rev int64, from, to *session) (m move, ok bool) {
	if e.rev != rev || e.session != from {
		return move{}, false
	}
	data := value{e.owner, e.ttl, e.made}.String()
	return move{condition{
		conds:     append(created(e.name, rev), clientv3.Compare(clientv3.ModRevision(e.name), "=", e.mod)),
		then:      []clientv3.Op{clientv3.OpPut(e.name, data, clientv3.WithLease(to.id))},
		otherwise: ops(clientv3.OpGet(e.name)), // with its lease
	}, e, e.name, rev, to}, true
}

// condition is a transaction.
type condition struct {
	conds []clientv3.Cmp
	// fences are further conditions, which many have in common.
	fences []fence
	then   []clientv3.Op
	// otherwise returns what is to be done if a condition is not true, which is not
	// needed of most that share a request. It is nil if that is nothing.
	otherwise func() []clientv3.Op
	// rights returns operations that need the same rights, and as much space. They
	// are never carried out.
	rights func() []clientv3.Op
}

// ops returns a function that returns some operations.
func ops(list ...clientv3.Op) func() []clientv3.Op {
	return func() []clientv3.Op { return list }
}

// fence is the revision at which the key of a lease was written last.
type fence struct {
	name string
	rev  int64
}

// allConds are the conditions with the fences.
func (t *condition) allConds() []clientv3.Cmp {
	conds := slices.Clip(t.conds)
	for _, f := range t.fences {
		conds = append(conds, clientv3.Compare(clientv3.ModRevision(f.name), "=", f.rev))
	}
	return conds
}

// moved takes the answer to a move, given at a revision. If the move is not done, the
// ticket is there if an earlier one was carried out that had not been answered.
func (b *Backend) moved(m move, resp *pb.TxnResponse, at int64) (done, there bool) {
	b.mu.Lock()
	defer b.mu.Unlock()
	if !resp.Succeeded {
		return false, b.written(m, resp.Responses[0].GetResponseRange().Kvs)
	}
	e := b.moving(m)
	switch {
	case e == nil || m.s.ended:
		// It was given up as lost meanwhile, so nobody would ever release it.
		b.doom(m.name, m.rev)
		return false, false
	case at < e.mod:
		return false, true
	}
	e.mod = at
	b.attach(e, m.s)
	return true, false
}

// moving returns the entry of a ticket that is being moved, or nil if it is forgotten.
// The mutex is held.
func (b *Backend) moving(m move) *entry {
	if e := b.entries[m.e.id]; e != nil && e.rev == m.rev && e.name == m.name {
		return e
	}
	return nil
}

// written takes what there is under the name of a ticket after a move of it that is over.
// It says whether the ticket is there. The mutex is held.
func (b *Backend) written(m move, kvs []*mvccpb.KeyValue) bool {
	e := b.moving(m)
	switch {
	case e == nil:
		return false
	case len(kvs) == 0 || kvs[0].CreateRevision != m.rev:
		b.lose(e, driver.ReasonGone)
		return false
	}
	b.seen(e, kvs[0])
	return true
}

// seen takes note of the lease to which a ticket belongs by its last write. All moves that
// were not answered compare an earlier one, and have no effect any more. The mutex is held.
func (b *Backend) seen(e *entry, kv *mvccpb.KeyValue) {
	if kv.CreateRevision == e.rev && kv.ModRevision > e.mod {
		e.mod = kv.ModRevision
		b.attach(e, b.byLease[clientv3.LeaseID(kv.Lease)])
	}
}

// moveFailed takes the failure of a transaction that held some moves.
func (b *Backend) moveFailed(ctx context.Context, err error, moves ...move) error {
	if gone(err) {
		for _, m := range moves {
			b.endDead(ctx, m.s)
		}
	}
	err = classify(ctx, err, lockBase(b.opts.Prefix, moves[0].e.key))
	// That there is no space is also said of the very request with which it ran out, after
	// it was carried out.
	if certain(err) && !is(err, ProblemNoSpace) {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, m := range moves {
		if e := b.moving(m); e != nil {
			b.mayBelong(e, m.s)
		} else {
			b.doom(m.name, m.rev)
		}
	}
	return err
}

// doom deletes a ticket that nobody knows of any more, if it exists. The mutex is held.
func (b *Backend) doom(name string, rev int64) {
	one := made{name: name, rev: rev}
	b.doomed[one] = struct{}{}
	b.task(func() {
		var at int64
		b.insist(func(ctx context.Context) (err error) {
			_, at, err = b.txn(ctx, created(name, rev), []clientv3.Op{clientv3.OpDelete(name)}, nil)
			return err
		})
		b.mu.Lock()
		defer b.mu.Unlock()
		delete(b.doomed, one)
		b.removed = max(b.removed, at)
	})
}

// doomOwn dooms what an owner has among the tickets that are there. The mutex is held.
func (b *Backend) doomOwn(owner string, kvs []*mvccpb.KeyValue) {
	for _, t := range ticketsAmong(b.opts.Prefix, kvs) {
		if t.owner == owner {
			b.doom(t.name, t.rev)
		}
	}
}

// isDoomed says whether a ticket is being deleted. The mutex is held.
func (b *Backend) isDoomed(t *ticket) bool {
	_, one := b.doomed[made{name: t.name, rev: t.rev}]
	_, whatever := b.doomed[made{name: t.name, owner: t.owner}]
	return one || whatever
}

// insist tries something until it succeeds or the backend is closed.
func (b *Backend) insist(try func(context.Context) error) {
	for pause := 50 * time.Millisecond; b.ctx.Err() == nil; pause = min(2*pause, time.Second) {
		ctx, cancel := context.WithTimeout(b.ctx, sessionPatience)
		err := try(ctx)
		cancel()
		if err == nil {
			return
		}
		select {
		case <-time.After(pause):
		case <-b.ctx.Done():
		}
	}
}

// lose takes note that a ticket is gone without having been given up, and tells
// its manager. The mutex is held.
func (b *Backend) lose(e *entry, reason driver.LostReason) {
	rev := e.rev
	if rev != 0 && len(e.drift) > 0 {
		b.doom(e.name, rev) // if it belongs to another lease by now
	}
	b.forget(e)
	if rev == 0 {
		return
	}
	// Whether it was granted is not always known, so a waiter gets both events.
	b.notifyLoss(e.manager, driver.Event{
		Kind: driver.EventLost, Lease: driver.Lease{Key: e.key, Owner: e.owner},
		Err: &driver.LostError{Key: e.key, Token: rev, Reason: reason},
	})
	if l := b.listeners[e.manager]; l != nil {
		l.wake(e)
	}
}

// txn runs a transaction, and returns the answer with the revision at which it
// was given.
func (b *Backend) txn(ctx context.Context, conds []clientv3.Cmp, then, otherwise []clientv3.Op) (*pb.TxnResponse, int64, error) {
	return b.commit(ctx, condition{conds: conds, then: then, otherwise: ops(otherwise...)})
}

func (b *Backend) commit(ctx context.Context, t condition) (*pb.TxnResponse, int64, error) {
	var resp *clientv3.TxnResponse
	var otherwise []clientv3.Op
	if t.otherwise != nil {
		otherwise = t.otherwise()
	}
	b.mu.Lock()
	sent, before := time.Now(), b.revision
	b.mu.Unlock()
	err := guarded(func() (err error) {
		resp, err = b.client.Txn(ctx).If(t.allConds()...).Then(t.then...).Else(otherwise...).Commit()
		return err
	})
	if err != nil {
		return nil, 0, err
	}
	b.observeRevision(sent, before, resp.Header.Revision)
	return (*pb.TxnResponse)(resp), resp.Header.Revision, nil
}

// Release implements [driver.Backend].
func (b *Backend) Release(ctx context.Context, lease driver.Lease) (err error) {
	defer func() { err = b.diagnose(err) }()
	if err := b.enter(ctx); err != nil {
		return err
	}
	if lease.Token == 0 {
		return b.withdraw(ctx, lease)
	}
	b.mu.Lock()
	e := b.entries[id{lease.Key, lease.Owner}]
	name, awaited := "", false
	if e != nil && e.rev == lease.Token {
		name = e.name
		e.release = true
		e.untrack()
		awaited = b.hasWaiters(e.key)
		if len(e.fences()) > 0 {
			b.mu.Unlock()
			return b.releaseFenced(ctx, e, name, lease)
		}
	}
	b.mu.Unlock()
	if name == "" {
		list, err := b.read(ctx, lease.Key)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(list, func(t ticket) bool { return t.owner == lease.Owner && t.rev == lease.Token })
		if i < 0 {
			return lostError(&lease, len(list) > 0)
		}
		name = list[i].name
	}
	resp, _, err := b.releasing.do(ctx, lease.Key, awaited, condition{
		conds:     created(name, lease.Token),
		then:      []clientv3.Op{clientv3.OpDelete(name)},
		otherwise: func() []clientv3.Op { return []clientv3.Op{b.anybody(lease.Key)} },
		rights:    func() []clientv3.Op { return []clientv3.Op{clientv3.OpDelete(name), b.anybody(lease.Key)} },
	})
	if err != nil {
		return classify(ctx, err, lockBase(b.opts.Prefix, lease.Key))
	}
	b.mu.Lock()
	if e != nil && e.rev == lease.Token {
		b.forget(e)
	}
	b.mu.Unlock()
	if !resp.Succeeded {
		return lostError(&lease, len(resp.Responses[0].GetResponseRange().Kvs) > 0)
	}
	return nil
}

// releaseFenced is Release for a ticket that a request on its way may make
// again.
func (b *Backend) releaseFenced(ctx context.Context, e *entry, name string, lease driver.Lease) error {
	resp, err := b.fenced(ctx, e, name, created(name, lease.Token), b.anybody(lease.Key))
	if err != nil {
		return err
	}
	if !resp.Succeeded {
		return lostError(&lease, len(resp.Responses[0].GetResponseRange().Kvs) > 0)
	}
	return nil
}

// anybody asks whether a lock has any ticket.
func (b *Backend) anybody(key string) clientv3.Op {
	return clientv3.OpGet(lockBase(b.opts.Prefix, key), clientv3.WithRange(lockEnd(b.opts.Prefix, key)),
		clientv3.WithKeysOnly(), clientv3.WithLimit(1))
}

func lostError(l *driver.Lease, taken bool) error {
	reason := driver.ReasonGone
	if taken {
		reason = driver.ReasonTaken
	}
	return &driver.LostError{Key: l.Key, Token: l.Token, Reason: reason}
}

// read lists the tickets of a lock in the order of their creation.
func (b *Backend) read(ctx context.Context, key string) ([]ticket, error) {
	base := lockBase(b.opts.Prefix, key)
	resp, err := b.client.Get(ctx, base, clientv3.WithRange(lockEnd(b.opts.Prefix, key)), byCreation)
	if err != nil {
		return nil, classify(ctx, err, base)
	}
	return ticketsAmong(b.opts.Prefix, resp.Kvs), nil
}

// withdraw removes whatever the owner has on the key. A request of his that was
// not answered may still be on its way, in a broken connection or in a member's
// queue. So the same transaction moves the fence that this request compares.
func (b *Backend) withdraw(ctx context.Context, lease driver.Lease) error {
	b.mu.Lock()
	e, name := b.entries[id{lease.Key, lease.Owner}], ""
	if e != nil {
		e.release = true
		e.untrack()
		name = e.name
	}
	b.mu.Unlock()
	if e == nil {
		return b.withdrawUnknown(ctx, lease)
	}
	resp, err := b.fenced(ctx, e, name, belongsTo(name, lease.Owner))
	if err != nil || resp.Succeeded {
		return err
	}
	return b.withdrawUnknown(ctx, lease) // what another client has made for the owner
}

// fenced deletes an entry's ticket if some conditions hold of what is under its name,
// and makes sure that no request from before makes it again. What such a request has made
// although they do not hold is doomed. Then the entry is forgotten.
func (b *Backend) fenced(ctx context.Context, e *entry, name string, conds []clientv3.Cmp, otherwise ...clientv3.Op) (*pb.TxnResponse, error) {
	for range maxLooks {
		thenOps, otherwiseOps := []clientv3.Op{clientv3.OpDelete(name)}, append(slices.Clone(otherwise), clientv3.OpGet(name))
		b.mu.Lock()
		fences := e.fences()
		b.mu.Unlock()
		for _, s := range fences {
			put := clientv3.OpPut(s.name, formatVersion, clientv3.WithLease(s.id))
			thenOps, otherwiseOps = append(thenOps, put), append(otherwiseOps, put)
		}
		resp, rev, err := b.txn(ctx, conds, thenOps, otherwiseOps)
		if err != nil && gone(err) {
			b.endDead(ctx, fences...)
			continue
		}
		if err != nil {
			return nil, classify(ctx, err, lockBase(b.opts.Prefix, e.key))
		}
		b.mu.Lock()
		for _, s := range fences {
			s.fence = max(s.fence, rev)
		}
		if !resp.Succeeded {
			b.doomOwn(e.owner, resp.Responses[len(otherwise)].GetResponseRange().Kvs)
		}
		e.unsure = nil
		b.forget(e)
		b.mu.Unlock()
		return resp, nil
	}
	return nil, fmt.Errorf("%w: etcdlock: leases keep expiring during the release", driver.ErrNotApplied)
}

// created is true if what is under a name was created at a revision, or there is nothing
// if that is 0.
func created(name string, rev int64) []clientv3.Cmp {
	return []clientv3.Cmp{clientv3.Compare(clientv3.CreateRevision(name), "=", rev)}
}

// belongsTo is true if there is a ticket under a name that is an owner's.
func belongsTo(name, owner string) []clientv3.Cmp {
	part := ownerPart(owner)
	return []clientv3.Cmp{clientv3.Compare(clientv3.Value(name), ">", part), clientv3.Compare(clientv3.Value(name), "<", after(part))}
}

// endDead finds out which of some leases has ended, after the server has said
// that one has.
func (b *Backend) endDead(ctx context.Context, sessions ...*session) {
	for _, s := range sessions {
		resp, err := b.client.Get(ctx, s.name, clientv3.WithKeysOnly())
		if err == nil && len(resp.Kvs) == 0 {
			b.mu.Lock()
			b.end(s)
			b.mu.Unlock()
		}
	}
}

// withdrawUnknown removes what an owner has that this backend has not heard of.
func (b *Backend) withdrawUnknown(ctx context.Context, lease driver.Lease) error {
	for range maxLooks {
		list, err := b.read(ctx, lease.Key)
		if err != nil {
			return err
		}
		i := slices.IndexFunc(list, func(t ticket) bool { return t.owner == lease.Owner })
		if i < 0 {
			return nil
		}
		deleted := []clientv3.Op{clientv3.OpDelete(list[i].name)}
		if _, _, err := b.txn(ctx, created(list[i].name, list[i].rev), deleted, nil); err != nil {
			return classify(ctx, err, lockBase(b.opts.Prefix, lease.Key))
		}
	}
	return fmt.Errorf("%w: etcdlock: tickets of owner %q keep reappearing", driver.ErrNotApplied, lease.Owner)
}

// Close implements [driver.Backend]. Leases that hold no lock are revoked; the
// others end with their locks. The client stays open.
func (b *Backend) Close() error {
	b.mu.Lock()
	if b.ended {
		b.mu.Unlock()
		return nil
	}
	b.ended = true
	var spare []clientv3.LeaseID
	for _, s := range b.byLease {
		if len(s.entries) == 0 {
			spare = append(spare, s.id)
		}
	}
	b.mu.Unlock()
	b.cancel()
	b.acquiring.close()
	b.releasing.close()
	b.tasks.Wait()
	for _, id := range spare {
		b.tasks.Go(func() { b.revoke(id) })
	}
	b.tasks.Wait()
	return nil
}
