package quorum

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"time"
)

const maxExtraGrace = time.Second

// schedule says when the requests of a round run.
//
// A round waits for a majority for as long as its caller does, because nothing can replace
// those responses. The other nodes then get a grace period.
type schedule struct {
	// timeout limits the requests and the caller's wait for them.
	timeout time.Duration
	// grace is the least grace period. It grows by the time that the majority took, up to maxExtraGrace.
	grace time.Duration
	// owner, if set, runs each request after that owner's earlier ones on the same node.
	owner *owner
	// cleanup doubles the time for the requests, so that they are still sent after
	// waiting for a vote that timed out.
	cleanup bool
	// skip lists the nodes that need no request. Their results are the zero value, at once.
	skip []int
	// atEnd, if set, gets each node's error when all requests have ended.
	atEnd func(errs []error)
}

// round is one request to every node. Only one goroutine at a time may wait for it.
type round[T any] struct {
	// results is indexed by node. An entry may be read once that node's request has ended.
	results  []result[T]
	finished chan int
	started  time.Time
	schedule schedule
	// deadline ends the caller's wait. It is brought forward when the grace period begins.
	deadline time.Time
	// stopRequests ends the requests after a grace period. Only its first call counts.
	stopRequests func(grace time.Duration)

	// These describe the results that wait has collected.
	pending   int
	responded []int // the nodes that values came from
	values    []T
	errs      []error
}

type result[T any] struct {
	value T
	err   error
}

// broadcast starts a round. Its requests outlast ctx by the grace period, because their
// effects must become known.
func broadcast[T any](caller context.Context, b *Backend, s schedule, request func(context.Context, *node) (T, error)) *round[T] {
	count, now := len(b.nodes), time.Now()
	r := &round[T]{
		results: make([]result[T], count), finished: make(chan int, count), pending: count,
		started: now, schedule: s, deadline: now.Add(s.timeout),
	}
	ctx, cancel := r.requestContext(caller)
	var ended atomic.Int64
	finish := func(n *node) {
		defer func() { r.finished <- n.index }()
		if ended.Add(1) < int64(count) {
			return
		}
		cancel()
		if s.atEnd != nil {
			s.atEnd(r.nodeErrors())
		}
	}
	for i, n := range b.nodes {
		if slices.Contains(s.skip, i) {
			finish(n)
			continue
		}
		run := func() {
			r.results[i].value, r.results[i].err = request(ctx, n)
			finish(n)
		}
		if s.owner != nil {
			run = s.owner.inOrder(n, run)
		}
		b.spawn(run)
	}
	return r
}

// requestContext returns the context of the requests, and sets stopRequests.
func (r *round[T]) requestContext(caller context.Context) (context.Context, context.CancelFunc) {
	factor := time.Duration(1)
	if r.schedule.cleanup {
		factor = 2
	}
	ctx, cancel := context.WithTimeout(context.WithoutCancel(caller), factor*r.schedule.timeout)
	var timer atomic.Pointer[time.Timer]
	var once sync.Once
	r.stopRequests = func(grace time.Duration) {
		once.Do(func() { timer.Store(time.AfterFunc(factor*grace, cancel)) })
	}
	forget := context.AfterFunc(caller, func() { r.stopRequests(r.schedule.grace) })
	return ctx, func() {
		forget()
		once.Do(func() {})
		if t := timer.Load(); t != nil {
			t.Stop()
		}
		cancel()
	}
}

// wait collects results until decided returns true, all have arrived, the round or its
// grace period is over, or ctx ends.
func (r *round[T]) wait(ctx context.Context, decided func() bool) {
	r.waitWithoutGrace(ctx, func() bool { return decided() || r.hasMajority() || 2*len(r.errs) > len(r.results) })
	if ctx.Err() == nil {
		r.beginGrace()
	}
	r.waitWithoutGrace(ctx, decided)
}

// beginGrace sets the time that the remaining nodes have, unless they have less already.
func (r *round[T]) beginGrace() {
	grace := r.schedule.grace + min(time.Since(r.started), maxExtraGrace)
	if end := time.Now().Add(grace); end.Before(r.deadline) {
		r.deadline = end
	}
	r.stopRequests(grace)
}

// waitWithoutGrace is wait, but does not begin the grace period.
func (r *round[T]) waitWithoutGrace(ctx context.Context, decided func() bool) {
	if r.pending == 0 || decided() {
		return // without the cost of a timer
	}
	timeout := time.NewTimer(time.Until(r.deadline))
	defer timeout.Stop()
	for r.pending > 0 && !decided() {
		select {
		case i := <-r.finished:
			r.collect(i)
			continue
		case <-timeout.C:
		case <-ctx.Done():
		}
		r.collectFinished()
		return
	}
}

// collectFinished collects the results that have arrived.
func (r *round[T]) collectFinished() {
	for len(r.finished) > 0 {
		r.collect(<-r.finished)
	}
}

func (r *round[T]) nodeErrors() []error {
	errs := make([]error, len(r.results))
	for i, result := range r.results {
		errs[i] = result.err
	}
	return errs
}

func (r *round[T]) waitAll(ctx context.Context) { r.wait(ctx, func() bool { return false }) }

// waitAtMost gives the remaining nodes a grace period.
func (r *round[T]) waitAtMost(ctx context.Context, grace time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, grace)
	defer cancel()
	r.waitAll(ctx)
}

func (r *round[T]) hasMajority() bool { return 2*len(r.values) > len(r.results) }

func (r *round[T]) collect(i int) {
	r.pending--
	if err := r.results[i].err; err != nil {
		r.errs = append(r.errs, fmt.Errorf("node %d: %w", i, err))
		return
	}
	r.responded, r.values = append(r.responded, i), append(r.values, r.results[i].value)
}

// count returns how many collected values match.
func (r *round[T]) count(match func(T) bool) (n int) {
	for _, value := range r.values {
		if match(value) {
			n++
		}
	}
	return n
}

// undecided is the error of a round with too few responses.
func (r *round[T]) undecided(ctx context.Context) error {
	cancelled := errors.Is(ctx.Err(), context.Canceled)
	return withContextError(ctx, &undecidedError{responses: len(r.values), pending: r.pending, errs: r.errs, cancelled: cancelled})
}
