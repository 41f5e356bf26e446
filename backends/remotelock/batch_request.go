package remotelock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"google.golang.org/protobuf/types/known/durationpb"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
)

// batchRequest is the steps of some calls on their way to a node.
//
// A request that is overdue stays open, because its node may only be slow. Meanwhile the
// backend looks for another node. If one responds first, renewals are sent there too, and
// other steps fail so that the manager repeats them.
type batchRequest struct {
	b     *Backend
	calls []*call
	steps []*dlmv1.Step

	renews   bool
	patience time.Duration // until the request is overdue
	deadline time.Time     // when it is given up
	hedged   bool          // it is the second request for its steps
}

// batchResponse is the outcome of a batchRequest.
type batchResponse struct {
	results []*dlmv1.StepResult
	err     error
}

// failed reports whether another node might do better.
func (r batchResponse) failed() bool {
	return r.err != nil || slices.ContainsFunc(r.results, func(result *dlmv1.StepResult) bool {
		reason := result.GetError().GetReason()
		return reason == dlmv1.Reason_REASON_UNAVAILABLE || reason == dlmv1.Reason_REASON_RATE_LIMITED
	})
}

func (b *Backend) newRequest(calls []*call, steps []*dlmv1.Step) batchRequest {
	r := batchRequest{
		b: b, calls: calls, steps: steps, renews: steps[0].GetExtend() != nil,
		patience: b.nodes.patience(), deadline: time.Now().Add(b.nodes.maxPatience()),
	}
	least := max(r.patience/2, b.nodes.opts.Timeout) // still longer than recent requests took
	for _, c := range calls {
		if deadline, ok := c.ctx.Deadline(); ok && r.renews {
			// Another node needs time too, and a late success counts until the deadline.
			r.patience = min(r.patience, max(time.Until(deadline)/2, least))
			if deadline.After(r.deadline) {
				r.deadline = deadline
			}
		}
	}
	return r
}

// run sends the request and returns a result for each step.
func (r batchRequest) run(n *node) ([]*dlmv1.StepResult, error) {
	ctx, cancel := context.WithDeadline(r.b.nodes.tasks.Context(), r.deadline)
	defer cancel()
	response := r.await(ctx, n)
	return response.results, response.err
}

func (r batchRequest) await(ctx context.Context, n *node) batchResponse {
	var running sync.WaitGroup
	defer running.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	responses := make(chan batchResponse, 2)
	running.Go(func() { responses <- r.roundTrip(ctx, n) })
	overdue := time.NewTimer(r.patience)
	defer overdue.Stop()
	select {
	case response := <-responses:
		return response
	case <-overdue.C:
	}

	r.b.forget(r.calls) // the node starts no acquisition any more, so releases may follow
	running.Go(func() {
		r.awaitCallers(ctx)
		cancel()
	})
	if response, ok := awaitOverdue(r.b.nodes, n, responses); ok {
		return response
	}
	switch {
	case !r.renews:
		return batchResponse{err: noResponse(n)}
	case r.hedged:
		return <-responses
	}
	running.Go(func() { responses <- r.hedge(ctx) })
	first := <-responses
	if !first.failed() {
		return first
	}
	if second := <-responses; !second.failed() {
		return second
	}
	// Neither refusal says what became of the other request.
	return batchResponse{err: fmt.Errorf("%w; then: %s", noResponse(n), first.cause())}
}

// cause returns the message of a failed response.
func (r batchResponse) cause() string {
	if r.err != nil {
		return r.err.Error()
	}
	i := slices.IndexFunc(r.results, func(result *dlmv1.StepResult) bool { return result.Error != nil })
	return r.results[i].Error.Message
}

// hedge sends renewals to the node that has replaced the first.
func (r batchRequest) hedge(ctx context.Context) batchResponse {
	n, err := r.b.nodes.get(ctx)
	if err != nil {
		return batchResponse{err: err}
	}
	// That node has just responded, so the store is the likelier cause of another delay.
	r.hedged = true
	r.patience *= 2
	return r.await(ctx, n)
}

// awaitCallers returns when all callers have left, or ctx ends.
func (r batchRequest) awaitCallers(ctx context.Context) {
	for _, c := range r.calls {
		select {
		case <-c.ctx.Done():
		case <-ctx.Done():
		}
	}
}

// startWithin returns how long the node may take to run steps that are not renewals. It is
// shorter than the patience, so that none starts after it was sent elsewhere, and so that
// one slow step does not lose the others' results.
func startWithin(patience time.Duration) time.Duration { return patience / 4 * 3 }

func (r batchRequest) roundTrip(ctx context.Context, n *node) batchResponse {
	nodes := r.b.nodes
	defer n.keepOpen()()
	timeout := startWithin(r.patience)
	if r.renews {
		ctx = context.WithValue(ctx, renewalKey{}, true)
		// The node's clock is known only as of its last response, so it would give up before
		// the callers do. They cancel the request when they leave.
		timeout += r.callersTimeout()
	}
	req := &dlmv1.BatchRequest{Steps: r.steps, LivenessWindow: durationpb.New(r.b.props.LivenessWindow)}
	req.Deadline, req.OtherDeadlines = n.clocks.after(timeout)
	sent := time.Now()
	res, err := n.steps.Batch(ctx, req)
	if err == nil && len(res.Results) != len(r.steps) {
		err = errMalformed
	} else if err == nil && slices.ContainsFunc(res.Results, wasServed) {
		n.advice.Store(nil)
		err = nodes.pinCluster(res.ClusterId)
	}
	if err != nil {
		if errors.Is(ctx.Err(), context.Canceled) && !nodes.tasks.Stopped() {
			return batchResponse{err: noResponse(n)}
		}
		return batchResponse{err: r.b.rpcError(nodes.tasks.Context(), n, err)}
	}
	nodes.noteResponse(n, time.Since(sent))
	n.clocks.observe(res.Now)
	for _, result := range res.Results {
		n.advise(result.Error)
		n.noteError(apiconv.DecodeError(result.Error))
	}
	return batchResponse{results: res.Results}
}

// wasServed reports whether a result comes from the node's cluster. If the node could
// not serve, it does not matter which cluster that is, and its own error says more.
func wasServed(result *dlmv1.StepResult) bool {
	return result.GetError().GetReason() != dlmv1.Reason_REASON_UNAVAILABLE
}

// callersTimeout returns how long the last caller waits.
func (r batchRequest) callersTimeout() (timeout time.Duration) {
	for _, c := range r.calls {
		deadline, ok := c.ctx.Deadline()
		if !ok {
			deadline = r.deadline
		}
		timeout = max(timeout, time.Until(deadline))
	}
	return timeout
}

func noResponse(n *node) error {
	return &driver.UnreachableError{Err: fmt.Errorf("no response from %s", n.addr)}
}
