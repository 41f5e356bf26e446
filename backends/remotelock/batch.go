package remotelock

import (
	"cmp"
	"context"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/flow"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/batch"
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
		if !retry || !nodeFailed(err) || apiconv.InDoubt(err) {
			return apiconv.Map(results[0].Leases, apiconv.DecodeLease), err
		}
	}
}

// submit sends steps and waits for their results. A request that was sent
// outlives the caller's context, so that a release can wait for its end.
func (b *Backend) submit(ctx context.Context, steps []*dlmv1.Step, owners []string) ([]*dlmv1.StepResult, error) {
	if _, err := b.nodes.get(ctx); err != nil {
		return nil, err
	}
	c := &call{steps: steps, owners: owners, reply: batch.NewReply()}
	defer c.reply.Leave()
	b.mu.Lock()
	for _, owner := range owners {
		b.acquiring[owner] = append(b.acquiring[owner], c)
	}
	b.mu.Unlock()
	if !b.dispatch(c) {
		b.finish(b.batcher, []*call{c}, driver.ErrClosed)
	}
	select {
	case <-c.reply.Ready():
		return c.results, c.err
	case <-ctx.Done():
		if !c.taken.Swap(true) {
			return nil, apiconv.NotApplied(ctx.Err())
		}
		return nil, ctx.Err()
	}
}

// dispatch starts a call, unless the backend is closed.
func (b *Backend) dispatch(c *call) bool {
	end := func() {}
	queue, owner := b.queueFor(c.steps[0])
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
func (b *Backend) queueFor(step *dlmv1.Step) (queue *flow.Batcher[*call], owner string) {
	if renewal := step.GetExtend(); renewal != nil && b.onRaft {
		return b.renewals, renewal.GetOwner()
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
	results, err := b.roundTrip(n, steps)
	if err != nil {
		return
	}
	for _, c := range sent {
		c.results, results = results[:len(c.steps)], results[len(c.steps):]
	}
}

// nodeTimeout is shorter than ours, so that one slow step does not lose the others' results.
func (b *Backend) nodeTimeout() time.Duration { return b.nodes.opts.Timeout / 4 * 3 }

func (b *Backend) roundTrip(n *node, steps []*dlmv1.Step) ([]*dlmv1.StepResult, error) {
	ctx, cancel := context.WithTimeout(b.nodes.tasks.Context(), b.nodes.opts.Timeout)
	defer cancel()
	if steps[0].GetExtend() != nil {
		ctx = context.WithValue(ctx, renewalKey{}, true)
	}
	req := &dlmv1.BatchRequest{Steps: steps, LivenessWindow: durationpb.New(b.props.LivenessWindow)}
	req.Deadline, req.OtherDeadlines = n.clocks.after(b.nodeTimeout())
	res, err := n.steps.Batch(ctx, req)
	if err == nil && len(res.Results) != len(steps) {
		err = errMalformed
	} else if err == nil {
		err = b.nodes.pinCluster(res.ClusterId)
	}
	if err != nil {
		return nil, b.rpcError(b.nodes.tasks.Context(), n, err)
	}
	n.clocks.observe(res.Now)
	for _, result := range res.Results {
		n.noteError(apiconv.DecodeError(result.Error))
	}
	return res.Results, nil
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
