package etcdlock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/flow"
)

const (
	// maxUnderWay is how many requests of one kind are on their way before others
	// wait to go together.
	maxUnderWay = 2
	// maxShared bounds the transactions that go together. A server allows 128
	// operations, those of nested transactions counted along their path; there are
	// two for the rights of each, if they are nested.
	maxShared = 50
	// maxOps is how many comparisons or operations go in one transaction, which leaves
	// room for those that are nested within.
	maxOps = 120
	// wariness is how many requests leave each call to its own comparisons after those of
	// all together were not true.
	wariness = 10
)

// sharer sends transactions. Those that are made while others are on their way
// go out together, as one, and so share an entry of the log; a lone one does not
// wait.
//
// All comparisons of such a request are made before anything of it is written.
// So there must not be two in it of which one changes what the other compares:
// each lock is in it once at most, and what rewrites a fence goes alone.
//
// What a server says about a shared request goes for each of its members as if
// it had been sent alone: it was carried out, or it was not, or nobody knows. A
// member that the caller has given up still carries the fence that it compares,
// so that a withdrawal need not know about it. Only a refusal that may be due to
// one member, before anything was done, has each of them sent alone.
type sharer struct {
	ctx     context.Context // of the backend: no request goes on after it
	commit  func(context.Context, condition) (*pb.TxnResponse, int64, error)
	batches *flow.Batcher[*call]

	mu   sync.Mutex
	wary int // how many requests are to be made with nested transactions
}

// call is a transaction that shares a request, or waits to.
type call struct {
	ctx  context.Context
	t    condition
	with *company // those that it is sent with, once it is; guarded by sharer.mu
	left bool     // given up before it was sent; guarded by sharer.mu
	resp *pb.TxnResponse
	rev  int64
	err  error
	done chan struct{}
}

// company is calls that go together. Their request ends when the last of them
// has been given up.
type company struct {
	cancel context.CancelFunc
	left   int // how many have not been given up; guarded by sharer.mu
}

// init makes the sharer ready.
func (s *sharer) init(ctx context.Context, commit func(context.Context, condition) (*pb.TxnResponse, int64, error)) {
	s.ctx, s.commit = ctx, commit
	s.batches = flow.NewBatcher(maxShared, maxUnderWay, s.send)
}

// do carries out a transaction about a lock. It returns the answer with the
// revision at which it was given. With hurry it never waits to be sent.
func (s *sharer) do(ctx context.Context, key string, hurry bool, t condition) (*pb.TxnResponse, int64, error) {
	if hurry {
		return s.commit(ctx, t)
	}
	c := &call{ctx: ctx, t: t, done: make(chan struct{})}
	end, err := s.batches.Enter(key, c)
	if err != nil {
		return nil, 0, err
	}
	if end != nil {
		defer end()
		return s.commit(ctx, t)
	}
	select {
	case <-c.done:
	case <-ctx.Done():
		if err := s.giveUp(c); err != nil {
			return nil, 0, err
		}
	}
	return c.resp, c.rev, c.err
}

// giveUp takes back a call whose context has ended. It returns nil if the
// answer has come all the same.
func (s *sharer) giveUp(c *call) error {
	if s.batches.Withdraw(c) {
		return notSent(c.ctx)
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	select {
	case <-c.done:
		return nil
	default:
	}
	if c.with == nil {
		c.left = true
		return notSent(c.ctx)
	}
	if c.with.left--; c.with.left == 0 {
		c.with.cancel()
	}
	return c.ctx.Err() // it may still be carried out
}

func (c *call) finish(resp *pb.TxnResponse, rev int64, err error) {
	c.resp, c.rev, c.err = resp, rev, err
	close(c.done)
}

func notSent(ctx context.Context) error {
	return fmt.Errorf("%w: etcdlock: %w", driver.ErrNotApplied, ctx.Err())
}

// send sends what is in the queue.
func (s *sharer) send(take func() []*call) {
	batch := take()
	// The context takes no values from those of the callers: what is in one, such
	// as a token, need not be good for the others.
	ctx, cancel := context.WithCancel(s.ctx)
	defer cancel()
	s.mu.Lock()
	batch = slices.DeleteFunc(batch, func(c *call) bool {
		over := c.ctx.Err() != nil
		if over && !c.left {
			c.finish(nil, 0, notSent(c.ctx))
		}
		return over || c.left
	})
	with := &company{cancel: cancel, left: len(batch)}
	for _, c := range batch {
		c.with = with
	}
	s.mu.Unlock()
	switch len(batch) {
	case 0:
	case 1:
		s.alone(batch[0])
	default:
		s.together(ctx, batch)
	}
}

// alone sends a call by itself.
func (s *sharer) alone(c *call) {
	if c.ctx.Err() != nil {
		c.finish(nil, 0, notSent(c.ctx))
		return
	}
	ctx, cancel := context.WithCancel(c.ctx)
	defer cancel()
	defer context.AfterFunc(s.ctx, cancel)()
	c.finish(s.commit(ctx, c.t))
}

// together sends calls as one.
func (s *sharer) together(ctx context.Context, batch []*call) {
	resp, rev, err := s.asOne(ctx, batch)
	if err == nil && resp == nil {
		resp, rev, err = s.nested(ctx, batch)
	}
	if err != nil && ofOne(err) {
		var wg sync.WaitGroup
		for _, c := range batch {
			wg.Go(func() { s.alone(c) })
		}
		wg.Wait()
		return
	}
	for i, c := range batch {
		if err != nil {
			c.finish(nil, 0, err)
			continue
		}
		c.finish(resp[i], rev, nil)
	}
}

// asOne sends calls as one transaction, which is carried out if the comparisons of all are
// true. It returns no answers if one was not: then nothing has been done. This costs the
// server least, and nearly all comparisons are true but those of attempts to take a lock
// that somebody has; after one of these, nobody hopes for as much for a while.
func (s *sharer) asOne(ctx context.Context, batch []*call) ([]*pb.TxnResponse, int64, error) {
	s.mu.Lock()
	hopeful := s.wary == 0
	if !hopeful {
		s.wary--
	}
	s.mu.Unlock()
	if !hopeful {
		return nil, 0, nil
	}
	all := condition{conds: make([]clientv3.Cmp, 0, len(batch)), then: make([]clientv3.Op, 0, len(batch))}
	for _, c := range batch {
		all.conds, all.then = append(all.conds, c.t.conds...), append(all.then, c.t.then...)
		for _, f := range c.t.fences {
			if !slices.Contains(all.fences, f) {
				all.fences = append(all.fences, f)
			}
		}
	}
	if max(len(all.conds)+len(all.fences), len(all.then)) > maxOps {
		return nil, 0, nil
	}
	resp, rev, err := s.commit(ctx, all)
	if err != nil {
		return nil, 0, err
	}
	if !resp.Succeeded {
		s.mu.Lock()
		defer s.mu.Unlock()
		s.wary = wariness
		return nil, 0, nil
	}
	if len(resp.Responses) != len(all.then) {
		return nil, 0, errAnswer
	}
	answers, rest := make([]*pb.TxnResponse, len(batch)), resp.Responses
	for i, c := range batch {
		n := len(c.t.then)
		answers[i] = &pb.TxnResponse{Succeeded: true, Responses: rest[:n]}
		rest = rest[n:]
	}
	return answers, rev, nil
}

// nested sends calls as transactions within one, of which each goes by its own
// comparisons.
func (s *sharer) nested(ctx context.Context, batch []*call) ([]*pb.TxnResponse, int64, error) {
	then := make([]clientv3.Op, len(batch))
	var rights []clientv3.Op
	for i, c := range batch {
		then[i] = clientv3.OpTxn(c.t.allConds(), c.t.then, c.t.otherwise())
		rights = append(rights, c.t.rights()...)
	}
	// Many servers look for rights, and for what takes space, in the outer transaction only.
	// The second branch is never taken, but looked at.
	resp, rev, err := s.commit(ctx, condition{then: then, otherwise: ops(rights...)})
	if err != nil {
		return nil, 0, err
	}
	answers := make([]*pb.TxnResponse, len(resp.Responses))
	for i, r := range resp.Responses {
		answers[i] = r.GetResponseTxn()
	}
	if len(answers) != len(batch) || slices.Contains(answers, nil) {
		return nil, 0, errAnswer
	}
	return answers, rev, nil
}

var errAnswer = errors.New("etcdlock: the response does not match the request")

// ofOne says whether a server has refused a request, before it did anything, for
// a reason that may lie in a part of it.
func ofOne(err error) bool {
	return gone(err) || says(err, rpctypes.ErrPermissionDenied) || says(err, rpctypes.ErrRequestTooLarge) ||
		says(err, rpctypes.ErrTooManyOps) || says(err, rpctypes.ErrDuplicateKey) ||
		strings.Contains(err.Error(), "trying to send message larger than max")
}

// close ends the sharer, after its context. Nothing goes on when it returns.
func (s *sharer) close() {
	for _, c := range s.batches.Close() {
		c.finish(nil, 0, driver.ErrClosed)
	}
	s.batches.Wait()
}

var errPanic = errors.New("the client panicked")

// guarded turns a panic of the client, or of what the user has hooked into it,
// into an error.
func guarded(f func() error) (err error) {
	defer func() {
		if p := recover(); p != nil {
			err = fmt.Errorf("etcdlock: %w: %v", errPanic, p)
		}
	}()
	return f()
}
