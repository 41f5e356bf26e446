package redislock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"sync/atomic"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
)

// Backend keeps locks in one Redis: a server, a primary found through
// Sentinel, or a cluster. It is safe for concurrent use.
type Backend struct {
	client redis.UniversalClient
	opts   Options
	calls  *dispatcher
	// renewals has its own queue, so that renewals never wait behind acquisitions.
	renewals *dispatcher
	setup    setup
	// usual are the terms of the last request: most have the same.
	usual atomic.Pointer[terms]
	// freed is what all calls of the script release share.
	freed  []any
	closed chan struct{}
	ended  atomic.Bool
}

var (
	_ driver.Backend       = (*Backend)(nil)
	_ driver.Notifier      = (*Backend)(nil)
	_ driver.Inspector     = (*Backend)(nil)
	_ driver.Forcer        = (*Backend)(nil)
	_ driver.Downgrader    = (*Backend)(nil)
	_ driver.MultiAcquirer = (*Backend)(nil)
	_ driver.Resizer       = (*Backend)(nil)
	_ driver.Checker       = (*Backend)(nil)
)

// New returns a backend that uses client. It sends nothing yet and does not modify or
// close the client.
//
// A *redis.Ring, also inside a wrapper, is refused with an error that matches
// [errors.ErrUnsupported]: it moves keys when a shard fails, so a lock would be
// granted twice.
func New(client redis.UniversalClient, opts *Options) (*Backend, error) {
	if err := checkClient(client); err != nil {
		return nil, err
	}
	o, err := opts.withDefaults()
	if err != nil {
		return nil, err
	}
	b := &Backend{
		client:   client,
		opts:     o,
		calls:    newDispatcher(client, o.Replicas, o.ReplicaTimeout),
		renewals: newDispatcher(client, o.Replicas, o.ReplicaTimeout),
		setup:    setup{turn: make(chan struct{}, 1)},
		closed:   make(chan struct{}),
	}
	b.freed = []any{b.kept(0)}
	return b, nil
}

// NewLockManager returns a manager over a client, which remains the caller's to
// close. A nil cfg or nil opts mean the defaults.
func NewLockManager(client redis.UniversalClient, cfg *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := New(client, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(b, cfg)
}

// Properties implements [driver.Backend].
func (b *Backend) Properties() driver.Properties {
	return driver.Properties{
		Name:           "redis",
		Tokens:         driver.TokensClock,
		LivenessWindow: b.opts.LivenessWindow,
		FairQueue:      true,
		SharedMode:     true,
		Permits:        true,
		Downgrade:      true,
		MultiAcquire:   true,
		Resize:         true,
	}
}

// enter begins a call.
func (b *Backend) enter(ctx context.Context) error {
	if err := ctx.Err(); err != nil {
		return fmt.Errorf("%w: %w", driver.ErrNotApplied, err)
	}
	if b.ended.Load() {
		return driver.ErrClosed
	}
	return b.setup.ready(ctx, b.calls, b.opts.Prefix)
}

// Acquire implements [driver.Backend].
func (b *Backend) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	return b.acquire(ctx, req, acquireScript, b.terms(&req))
}

// Resize implements [driver.Resizer].
//
// What replicas acknowledge is the grant. A failover may forget a limit that nobody has
// been granted yet; who waits then finds the former one in force, and asks again.
func (b *Backend) Resize(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
	terms := append(slices.Clip(b.terms(&req)), kind(driver.Exclusive, from))
	lease, err := b.acquire(ctx, req, resizeScript, terms)
	if e, ok := errors.AsType[*ServerError](err); ok && e.Problem == ProblemAcknowledgement {
		err = e // without ErrNotApplied: the grant was taken back, the limit was not
	}
	return lease, err
}

// acquire makes a request by a script, whose arguments behind the owner are the terms.
func (b *Backend) acquire(ctx context.Context, req driver.Request, script *script, terms []any) (driver.Lease, error) {
	if err := b.enter(ctx); err != nil {
		return driver.Lease{}, err
	}
	c := &call{
		ctx: ctx, script: script, keys: lockKeys(recordKey(b.opts.Prefix, req.Key)),
		args: []any{req.Owner}, shared: terms, ack: true, owners: []string{req.Owner},
	}
	reply, err := b.calls.do(c)
	if abortsScript(err) {
		return driver.Lease{}, b.undo(ctx, &req, err)
	}
	if err != nil {
		return driver.Lease{}, err
	}
	lease, err := acquired(&req, reply)
	if err == nil && c.unacked != nil {
		return driver.Lease{}, b.takeBack(ctx, lease, *c.unacked)
	}
	return lease, err
}

// terms are what a request asks for, but for the key and the owner.
type terms struct {
	manager string
	ttl     time.Duration
	mode    driver.Mode
	limit   int
	enqueue bool
	args    []any // the same for the script
}

// terms returns the arguments of the script acquire behind the owner.
func (b *Backend) terms(req *driver.Request) []any {
	t := b.usual.Load()
	if t != nil && t.manager == req.Manager && t.ttl == req.TTL && t.mode == req.Mode && t.limit == req.Limit && t.enqueue == req.Enqueue {
		return t.args
	}
	var life time.Duration
	if req.Enqueue {
		life = b.ticketLife()
	}
	args := []any{micros(req.TTL), channel(b.opts.Prefix, req.Manager), b.kept(req.TTL), kind(req.Mode, req.Limit), micros(life)}
	if b.opts.Replicas > 0 {
		// A grant has to be acknowledged, so it is not handed over in the news.
		args = append(args, "wake")
	}
	b.usual.Store(&terms{req.Manager, req.TTL, req.Mode, req.Limit, req.Enqueue, args})
	return args
}

// takeBack removes a grant that the replicas did not acknowledge.
func (b *Backend) takeBack(ctx context.Context, lease driver.Lease, cause ServerError) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), takeBackPatience)
	defer cancel()
	if err := b.release(ctx, lease); err != nil && !errors.Is(err, driver.ErrLost) {
		// Not wrapped: the release may have had no effect, but the acquisition had one.
		cause.Err = fmt.Errorf("the grant could not be removed: %v", err)
		return &cause
	}
	if cause.Problem == ProblemPermission {
		return fmt.Errorf("%w: %w", driver.ErrInvalid, &cause)
	}
	return notApplied(&cause)
}

// abortsScript reports whether err can stop a script after its first write, which
// Redis does not roll back.
func abortsScript(err error) bool { return is(err, ProblemForeign) || is(err, ProblemPermission) }

// undo removes what an aborted script has written.
func (b *Backend) undo(ctx context.Context, req *driver.Request, cause error) error {
	ctx, cancel := context.WithTimeout(context.WithoutCancel(ctx), takeBackPatience)
	defer cancel()
	if err := b.release(ctx, driver.Lease{Key: req.Key, Owner: req.Owner}); err != nil && !abortsScript(err) {
		// Neither error is wrapped, because the outcome is unknown.
		return fmt.Errorf("redislock: the failed request could not be withdrawn (%v): %v", err, cause)
	}
	return cause
}

// takeBackPatience bounds the removal of a grant that does not count.
const takeBackPatience = time.Second

// lockKeys are the keys of a lock.
func lockKeys(record string) []string {
	names := record + queueSuffix + record + holdersSuffix // one piece of memory
	queue := len(record) + len(queueSuffix)
	return []string{names[:len(record)], names[:queue], names[queue:]}
}

// ticketLife is how long a ticket, or a grant that was handed over, lasts
// unless its waiter is heard of again.
func (b *Backend) ticketLife() time.Duration { return b.opts.LivenessWindow / 4 * 3 }

// kept is for how many milliseconds the record of a grant is kept: a ticket must
// not go with it before it has lapsed for good.
func (b *Backend) kept(ttl time.Duration) int64 {
	return max(b.opts.KeepTokens, 2*b.opts.LivenessWindow).Milliseconds() + millis(ttl)
}

// micros and millis round up, so that nothing lasts shorter than it was
// promised to.
func micros(d time.Duration) int64 { return int64((d + time.Microsecond - 1) / time.Microsecond) }
func millis(d time.Duration) int64 { return int64((d + time.Millisecond - 1) / time.Millisecond) }

// kind is how the scripts write mode and limit.
func kind(mode driver.Mode, limit int) string {
	switch {
	case mode == driver.Shared:
		return "s1"
	case limit == 1:
		return "x1"
	}
	return "x" + strconv.Itoa(limit)
}

// parseKind is the reverse of kind.
func parseKind(s string) (driver.Mode, int, error) {
	if s == "s1" {
		return driver.Shared, 1, nil
	}
	if len(s) > 1 && s[0] == 'x' {
		if limit, err := strconv.Atoi(s[1:]); err == nil {
			return driver.Exclusive, limit, nil
		}
	}
	return 0, 0, fmt.Errorf("redislock: unknown lock kind %q; upgrade dlm", s)
}

// acquired reads the reply of the script acquire.
func acquired(req *driver.Request, reply any) (driver.Lease, error) {
	switch r := reply.(type) {
	case int64:
		return driver.Lease{Key: req.Key, Owner: req.Owner, Token: r, TTL: req.TTL, Mode: req.Mode}, nil
	case []any:
		f := fields{list: r}
		switch f.int() {
		case 0:
			held := &driver.HeldError{
				Holder: f.string(), Token: f.int(), Remaining: f.micros(), Position: int(f.int()), Ticket: f.int(),
			}
			if f.err == nil {
				return driver.Lease{}, held
			}
		case 1:
			return driver.Lease{}, &driver.LimitError{Key: req.Key, Want: req.Limit, Have: int(f.int())}
		case 2:
			return driver.Lease{}, otherKind(req.Key)
		}
	}
	return driver.Lease{}, fmt.Errorf("redislock: unexpected reply: %v", reply)
}

func otherKind(key string) error {
	return invalidf("owner holds key %q in another mode or with another limit", key)
}

// Downgrade implements [driver.Downgrader].
//
// Replicas need not acknowledge it: a failover may bring the exclusive grant back,
// which keeps out more than it must, and never a reader that counts, as what a reader's
// own acknowledgement says is said of everything before it.
func (b *Backend) Downgrade(ctx context.Context, lease driver.Lease) error {
	if err := b.enter(ctx); err != nil {
		return err
	}
	reply, err := b.calls.run(ctx, downgradeScript, lockKeys(recordKey(b.opts.Prefix, lease.Key)), lease.Owner, lease.Token, b.kept(0))
	if err != nil {
		return err
	}
	switch answer, ok := reply.(int64); {
	case !ok:
		return fmt.Errorf("redislock: unexpected reply: %v", reply)
	case answer == 3:
		return invalidf("key %q is a semaphore and cannot be downgraded", lease.Key)
	default:
		return gone(&lease, answer)
	}
}

// gone turns the answer for one grant into an error.
func gone(l *driver.Lease, answer int64) error {
	switch answer {
	case 1:
		return nil
	case 2:
		return &driver.LostError{Key: l.Key, Token: l.Token, Reason: driver.ReasonTaken}
	}
	return &driver.LostError{Key: l.Key, Token: l.Token, Reason: driver.ReasonGone}
}

// Release implements [driver.Backend].
func (b *Backend) Release(ctx context.Context, lease driver.Lease) error {
	if err := b.enter(ctx); err != nil {
		return err
	}
	return b.release(ctx, lease)
}

func (b *Backend) release(ctx context.Context, lease driver.Lease) error {
	c := &call{
		ctx: ctx, script: releaseScript, keys: lockKeys(recordKey(b.opts.Prefix, lease.Key)),
		args: []any{lease.Owner, lease.Token}, shared: b.freed, owners: []string{lease.Owner},
	}
	reply, err := b.calls.do(c)
	if err != nil {
		return err
	}
	answer, ok := reply.(int64)
	if !ok {
		return fmt.Errorf("redislock: unexpected reply: %v", reply)
	}
	return gone(&lease, answer)
}

// Close implements [driver.Backend]. The client stays open.
func (b *Backend) Close() error {
	if !b.ended.Swap(true) {
		close(b.closed)
	}
	return nil
}
