// Package batch sends concurrent calls to a store in one request.
// [flow.Batcher] decides which calls are grouped; this package adds results,
// cancellation and the fallback to single requests.
package batch

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/flow"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// ErrSendAlone is returned by Config.Many for a batch that had no effect and
// that one of its calls may have spoiled. Each call is then sent by itself.
var ErrSendAlone = errors.New("batch: send each call alone")

// Config describes how a store takes requests.
type Config[Req, Res any] struct {
	Package storeerr.Package
	// MaxCalls limits the size of a batch.
	MaxCalls int
	// MaxInFlight is the number of requests in flight at which calls start to queue.
	MaxInFlight int
	// One sends a single call, in the caller's goroutine and with its context.
	One func(context.Context, Req) (Res, error)
	// Many sends two or more calls for distinct keys and returns one result for
	// each. Its error goes to all of them. Its context has no values, and ends
	// when all callers have left or the sender is closed.
	Many func(context.Context, []Req) ([]Res, error)
}

// Sender batches calls of one kind. A lone call is sent at once.
type Sender[Req, Res any] struct {
	cfg    Config[Req, Res]
	ctx    context.Context
	cancel context.CancelFunc
	queue  *flow.Batcher[*call[Req, Res]]
	mu     sync.Mutex // guards call.request and request.callers
}

type call[Req, Res any] struct {
	ctx     context.Context
	req     Req
	request *request // nil until the call is sent
	// returned is closed when Do returns.
	returned chan struct{}

	reply Reply
	res   Res
	err   error
}

// request is a batch in flight.
type request struct {
	callers int
	cancel  context.CancelFunc
}

// New returns a sender, which the caller must close.
func New[Req, Res any](cfg Config[Req, Res]) *Sender[Req, Res] {
	s := &Sender[Req, Res]{cfg: cfg}
	s.ctx, s.cancel = context.WithCancel(context.Background())
	s.queue = flow.NewBatcher(cfg.MaxCalls, cfg.MaxInFlight, s.send)
	return s
}

// Do sends a call and returns its result. If ctx ends before the call is sent,
// it never will be, and the error matches [driver.ErrNotApplied].
func (s *Sender[Req, Res]) Do(ctx context.Context, key string, req Req) (res Res, err error) {
	c := &call[Req, Res]{ctx: ctx, req: req, reply: NewReply(), returned: make(chan struct{})}
	defer close(c.returned)
	end, err := s.queue.Enter(key, c)
	if err != nil {
		return res, err
	}
	if end != nil {
		defer end()
		return s.sendAlone(ctx, req)
	}
	select {
	case <-c.reply.Ready():
	case <-ctx.Done():
		err = s.abandon(c)
	}
	if c.reply.Leave(); err != nil {
		return res, err
	}
	if errors.Is(c.err, ErrSendAlone) {
		return s.sendAlone(ctx, req)
	}
	return c.res, c.err
}

func (s *Sender[Req, Res]) sendAlone(ctx context.Context, req Req) (res Res, err error) {
	if ctx.Err() != nil {
		return res, s.notSent(ctx)
	}
	return s.cfg.One(ctx, req)
}

func (s *Sender[Req, Res]) notSent(ctx context.Context) error {
	return fmt.Errorf("%w: %s: %w", driver.ErrNotApplied, s.cfg.Package, ctx.Err())
}

// abandon ends a call whose context has ended. It returns nil if the result has arrived.
func (s *Sender[Req, Res]) abandon(c *call[Req, Res]) error {
	s.queue.Withdraw(c)
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-c.reply.Ready():
		return nil
	default:
	}
	if c.request == nil {
		return s.notSent(c.ctx)
	}
	if c.request.callers--; c.request.callers == 0 {
		c.request.cancel()
	}
	return c.ctx.Err()
}

func (s *Sender[Req, Res]) send(take func() []*call[Req, Res]) {
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	calls := s.claim(take(), cancel)
	results, err := s.sendMany(ctx, calls)
	for i, c := range calls {
		if c.err = err; err == nil {
			c.res = results[i]
		}
	}
	Deliver(s.queue, calls, func(c *call[Req, Res]) Reply { return c.reply })
	if errors.Is(err, ErrSendAlone) {
		// The callers' own requests take the batch's place among those in flight.
		for _, c := range calls {
			select {
			case <-c.returned:
			case <-s.ctx.Done():
			}
		}
	}
}

// claim marks calls as sent. It drops those whose callers may already have left.
func (s *Sender[Req, Res]) claim(calls []*call[Req, Res], cancel context.CancelFunc) []*call[Req, Res] {
	s.mu.Lock()
	defer s.mu.Unlock()
	calls = slices.DeleteFunc(calls, func(c *call[Req, Res]) bool { return c.ctx.Err() != nil })
	r := &request{callers: len(calls), cancel: cancel}
	for _, c := range calls {
		c.request = r
	}
	return calls
}

func (s *Sender[Req, Res]) sendMany(ctx context.Context, calls []*call[Req, Res]) (results []Res, err error) {
	if len(calls) < 2 {
		return nil, ErrSendAlone
	}
	defer s.cfg.Package.Recover(&err)
	reqs := make([]Req, len(calls))
	for i, c := range calls {
		reqs[i] = c.req
	}
	results, err = s.cfg.Many(ctx, reqs)
	if err == nil && len(results) != len(reqs) {
		err = fmt.Errorf("%s: %d results for %d calls", s.cfg.Package, len(results), len(reqs))
	}
	return results, err
}

// Close fails queued calls with [driver.ErrClosed] and cancels batches in flight.
func (s *Sender[Req, Res]) Close() {
	for _, c := range s.queue.Close() {
		c.err = driver.ErrClosed
		c.reply.Send()
	}
	s.cancel()
}

// Wait waits for the batches of a closed sender.
func (s *Sender[Req, Res]) Wait() { s.queue.Wait() }
