package mysqllock

import (
	"context"
	"database/sql"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/cas"
	"github.com/go-dlm/dlm/internal/backend/intent"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	// maxBatch is the size of a manager's batch of renewals.
	maxBatch = 256
	// maxBatchData has room for over a hundred records. On a congested network, a larger
	// statement would be overdue before it has arrived, and be sent again.
	maxBatchData = 80 << 10
	// siblingGap is how long a batch waits for the next of the requests that were announced.
	siblingGap = 10 * time.Millisecond
)

// request is a read or write of one row, which may share its statement with others.
type request struct {
	key             string
	version, server string // the condition of a write
	write           cas.Write

	batch *batch // nil while it waits; queue.mu guards it
	done  chan struct{}
	// These are set before done is closed.
	record cas.Record
	err    error
}

// batch is the requests of one statement. queue.mu guards it.
type batch struct {
	requests []*request
	callers  int       // who still wait; the last one to leave cancels the statement
	sent     time.Time // zero while it has no connection
	cancel   context.CancelCauseFunc
}

// sendFunc runs a statement and sets the results of its requests. An error applies to all of them.
type sendFunc func(context.Context, *guard, *sql.Conn, []*request) error

// queue combines concurrent requests of one kind. One of them at a time asks for a connection,
// and takes the others along once it has one. So a lone request waits for nothing, and a
// thousand need only a few connections.
type queue struct {
	send sendFunc
	turn chan struct{} // a mutex for the wait for a connection

	mu      sync.Mutex
	waiting []*request
}

// queues keeps repeats apart, because they must not wait for the requests that they repeat.
type queues struct{ first, repeats *queue }

func newQueues(send sendFunc) queues {
	return queues{
		first:   &queue{send: send, turn: make(chan struct{}, 1)},
		repeats: &queue{send: send, turn: make(chan struct{}, 1)},
	}
}

// submit sends a request with the next batch of its kind, and returns its result.
func (s *store) submit(ctx context.Context, kind queues, r *request) (cas.Record, error) {
	g, err := s.verified(ctx)
	if err != nil {
		return cas.Record{}, err
	}
	q := kind.first
	if purpose, _ := intent.Of(ctx); !purpose.Repeats.IsZero() {
		q = kind.repeats
	}
	q.add(r)
	for turn := q.turn; ; turn = nil {
		select {
		case turn <- struct{}{}:
			s.lead(ctx, g, q, r)
		case <-r.done:
			return r.record, r.err
		case <-ctx.Done():
			return q.leave(ctx, r, s.responses.Patience(0, maxSilence))
		}
	}
}

func (q *queue) add(r *request) {
	r.done = make(chan struct{})
	q.mu.Lock()
	defer q.mu.Unlock()
	q.waiting = append(q.waiting, r)
}

// leave returns the result of a request whose context has ended. Cancelling a statement closes
// its connection, so one without callers goes on until it has run for as long as patience.
func (q *queue) leave(ctx context.Context, r *request, patience time.Duration) (cas.Record, error) {
	q.mu.Lock()
	b := r.batch
	if b == nil {
		q.remove(r)
		q.mu.Unlock()
		return cas.Record{}, notSent(ctx, errors.New("no connection was available"))
	}
	b.callers--
	last := b.callers == 0
	left := time.Until(b.sent.Add(patience))
	q.mu.Unlock()
	cancel := func() { b.cancel(withCause(ctx, ctx.Err())) }
	switch {
	case !last:
		return cas.Record{}, classify(ctx, ctx.Err())
	case left > 0:
		time.AfterFunc(left, cancel)
		return cas.Record{}, classify(ctx, ctx.Err())
	}
	cancel()
	<-r.done
	return r.record, r.err
}

// remove takes a request out of the queue. The mutex is held.
func (q *queue) remove(r *request) {
	q.waiting = slices.DeleteFunc(q.waiting, func(other *request) bool { return other == r })
}

// lead starts a batch with a request whose caller has the turn, unless another has taken it along.
func (s *store) lead(ctx context.Context, g *guard, q *queue, r *request) {
	q.mu.Lock()
	defer q.mu.Unlock()
	if r.batch != nil {
		<-q.turn
		return
	}
	q.remove(r)
	// The batch has no deadline. Without an intent, its handshake would get a fixed timeout.
	purpose, _ := intent.Of(ctx)
	ctx = intent.With(ctx, purpose)
	ctx, cancel := context.WithCancelCause(withPriority(context.WithoutCancel(ctx)))
	r.batch = &batch{requests: []*request{r}, callers: 1, cancel: cancel}
	run := func() { s.runBatch(ctx, g, q, r.batch) }
	if !s.batches.Go(run) {
		cancel(driver.ErrClosed)
		go run() // it only passes on the error and the turn
	}
}

func (s *store) runBatch(ctx context.Context, g *guard, q *queue, b *batch) {
	defer b.cancel(nil)
	defer context.AfterFunc(s.batches.Context(), func() { b.cancel(nil) })()
	filled := false
	fill := func() {
		if !filled {
			filled = true
			q.fill(b)
		}
	}
	var err error
	defer func() {
		fill() // if there is no connection, those who wait get the same error
		for _, r := range b.requests {
			if err != nil {
				r.err = err
			}
			close(r.done)
		}
	}()
	defer pkg.Recover(&err)
	q.awaitSiblings(ctx)
	err = s.withConn(ctx, func(ctx context.Context, c *sql.Conn) error {
		fill()
		return q.send(ctx, g, c, b.requests)
	})
}

// awaitSiblings waits for as long as the requests that the first one has announced keep arriving.
func (q *queue) awaitSiblings(ctx context.Context) {
	purpose, _ := intent.Of(ctx)
	for before := 0; ctx.Err() == nil; {
		q.mu.Lock()
		arrived := 1 + len(q.waiting)
		q.mu.Unlock()
		if arrived == before || arrived >= min(purpose.Siblings, maxBatch) {
			return
		}
		before = arrived
		_ = task.Sleep(ctx, siblingGap) // the loop checks ctx
	}
}

// fill moves the waiting requests that fit into a batch, and ends its turn.
func (q *queue) fill(b *batch) {
	q.mu.Lock()
	defer q.mu.Unlock()
	<-q.turn
	if b.callers == 0 {
		return
	}
	b.sent = time.Now()
	first := b.requests[0]
	size := len(first.write.Data)
	q.waiting = slices.DeleteFunc(q.waiting, func(r *request) bool {
		if len(b.requests) == maxBatch || size+len(r.write.Data) > maxBatchData || r.server != first.server {
			return false
		}
		// Of two writes to one row, only one may succeed.
		if r.write.Data != nil && slices.ContainsFunc(b.requests, func(other *request) bool { return other.key == r.key }) {
			return false
		}
		size += len(r.write.Data)
		r.batch = b
		b.requests = append(b.requests, r)
		b.callers++
		return true
	})
}
