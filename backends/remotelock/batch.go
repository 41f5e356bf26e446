package remotelock

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/flow"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/batch"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

const (
	maxBatch           = apiconv.MaxSteps / 2
	maxBatchesInFlight = 2
	// largeBatch is the size from which a batch is in flight alone. Two such batches
	// would take turns in the log, and each entry costs every node a disk sync.
	largeBatch = 4
)

// call is one or more steps that travel in the same request.
type call struct {
	ctx    context.Context // the caller's
	steps  []*dlmv1.Step
	owners []string    // for which the steps acquire
	taken  atomic.Bool // by the sender, or by a caller that gave up first

	reply   batch.Reply
	results []*dlmv1.StepResult
	err     error
}

// step runs one step. It repeats only an attempt that had no effect: after any
// other, the manager must know that the outcome is unknown.
func (b *Backend) step(ctx context.Context, step *dlmv1.Step, owners ...string) ([]driver.Lease, error) {
	for retry := true; ; retry = false {
		results, err := b.submit(ctx, []*dlmv1.Step{step}, owners)
		if err != nil {
			return nil, err
		}
		err = apiconv.DecodeError(results[0].Error)
		if !retry || !nodeFailed(err) || storeerr.InDoubt(err) {
			return apiconv.Map(results[0].Leases, apiconv.DecodeLease), err
		}
	}
}

// submit sends steps and waits for their results. A request that was sent
// outlives the caller's context, so that a release can wait for its end.
func (b *Backend) submit(ctx context.Context, steps []*dlmv1.Step, owners []string) ([]*dlmv1.StepResult, error) {
	n, err := b.nodes.get(ctx)
	if err != nil {
		return nil, err
	}
	c := &call{ctx: ctx, steps: steps, owners: owners, reply: batch.NewReply()}
	defer c.reply.Leave()
	b.mu.Lock()
	for _, owner := range owners {
		b.acquiring[owner] = append(b.acquiring[owner], c)
	}
	backlog := len(b.acquiring) > maxBatch*maxBatchesInFlight
	b.mu.Unlock()
	queue, owner := b.queueFor(steps[0], backlog)
	if !b.dispatch(c, queue, owner) {
		b.finish(queue, []*call{c}, driver.ErrClosed)
	}
	select {
	case <-c.reply.Ready():
		return c.results, c.err
	case <-ctx.Done():
	}
	err = b.nodes.explainTimeout(n, ctx.Err())
	if c.taken.Swap(true) {
		return nil, err
	}
	if queue.Withdraw(c) {
		b.finish(queue, []*call{c}, err)
	}
	return nil, apiconv.NotApplied(err)
}

// dispatch starts a call, unless the backend is closed.
func (b *Backend) dispatch(c *call, queue *flow.Batcher[*call], owner string) bool {
	end := func() {}
	if owner != "" {
		var err error
		if end, err = queue.Enter(owner, c); end == nil {
			return err == nil
		}
	}
	return b.nodes.tasks.Go(func() {
		defer end()
		b.send(queue, []*call{c})
	})
}

// queueFor returns no owner for a step that is sent alone, such as the large AcquireAll.
//
// Renewals never queue behind acquisitions. After a failure, a manager splits its
// renewals into many calls, in case one key delays the rest. On Raft none can, so
// they are joined again: an overloaded cluster must not get more requests.
//
// Releases share requests with acquisitions, which saves log entries, unless those have
// a backlog.
func (b *Backend) queueFor(step *dlmv1.Step, backlog bool) (queue *flow.Batcher[*call], owner string) {
	if renewal := step.GetExtend(); renewal != nil && b.onRaft {
		return b.renewals, renewal.GetOwner()
	}
	if release := step.GetRelease(); release != nil && backlog {
		return b.releases, release.GetOwner()
	}
	return b.batcher, cmp.Or(step.GetAcquire().GetOwner(), step.GetRelease().GetOwner())
}

// sendRenewals sends calls concurrently, in as few requests as their order allows.
func (b *Backend) sendRenewals(calls []*call) {
	var requests sync.WaitGroup
	defer requests.Wait()
	for len(calls) > 0 {
		n, steps := 1, len(calls[0].steps)
		for ; n < len(calls) && steps+len(calls[n].steps) <= apiconv.MaxSteps; n++ {
			steps += len(calls[n].steps)
		}
		request := calls[:n]
		requests.Go(func() { b.send(b.renewals, request) })
		calls = calls[n:]
	}
}

// send makes one request of the calls whose callers still wait.
func (b *Backend) send(queue *flow.Batcher[*call], calls []*call) {
	n, err := b.nodes.get(b.nodes.tasks.Context())
	defer func() { b.finish(queue, calls, err) }()
	var sent []*call
	var steps []*dlmv1.Step
	for _, c := range calls {
		if err == nil && !c.taken.Swap(true) {
			sent, steps = append(sent, c), append(steps, c.steps...)
		}
	}
	if len(steps) == 0 {
		return
	}
	results, err := b.newRequest(sent, steps).run(n)
	if err != nil {
		return
	}
	for _, c := range sent {
		c.results, results = results[:len(c.steps)], results[len(c.steps):]
	}
}

// finish wakes the callers, and meanwhile holds the queue that their next calls will enter.
func (b *Backend) finish(queue *flow.Batcher[*call], calls []*call, err error) {
	b.forget(calls)
	for _, c := range calls {
		c.err = err
	}
	batch.Deliver(queue, calls, func(c *call) batch.Reply { return c.reply })
}

// forget lets releases for the calls' owners proceed.
func (b *Backend) forget(calls []*call) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for _, c := range calls {
		for _, owner := range c.owners {
			b.acquiring[owner] = slices.DeleteFunc(b.acquiring[owner], func(other *call) bool { return other == c })
			if len(b.acquiring[owner]) == 0 {
				delete(b.acquiring, owner)
			}
		}
	}
}
