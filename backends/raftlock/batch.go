package raftlock

import (
	"context"
	"slices"

	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/internal/backend/batch"
)

// opsPerRequest keeps a request to the leader below its size limit.
const opsPerRequest = 1024

var _ batch.Runner = (*Backend)(nil)

// RunSteps commits acquisitions and releases in one log entry. It serves the daemon,
// whose clients send batches. Other programs just call Acquire and Release concurrently.
func (b *Backend) RunSteps(ctx context.Context, steps []batch.Step) {
	if b.node.currentRefusal() != nil {
		// A refusal fails or delays a whole request, but must not affect releases.
		b.runSteps(ctx, steps, func(s *batch.Step) bool { return s.Release })
		b.runSteps(ctx, steps, func(s *batch.Step) bool { return !s.Release })
		return
	}
	b.runSteps(ctx, steps, func(*batch.Step) bool { return true })
}

func (b *Backend) runSteps(ctx context.Context, steps []batch.Step, selected func(*batch.Step) bool) {
	ops, sent := make([]state.Op, 0, len(steps)), make([]*batch.Step, 0, len(steps))
	for i := range steps {
		switch s := &steps[i]; {
		case !selected(s):
		case s.Release:
			ops, sent = append(ops, leaseOp(state.Release, s.Lease)), append(sent, s)
		default:
			ops, sent = append(ops, b.withTicketLife(state.Op{Kind: state.Acquire, Request: s.Request})), append(sent, s)
		}
	}
	for i, result := range b.applyAll(ctx, ops) {
		if s := sent[i]; s.Release {
			s.Err = result.Err
		} else {
			s.Lease, s.Err = onlyLease(grantedLeases(result, 1))
		}
	}
}

// applyAll commits steps together, and returns a result for each. It changes ops.
func (n *Node) applyAll(ctx context.Context, ops []state.Op) []state.Result {
	results := make([]state.Result, len(ops))
	// ops[j] is the step for results[pending[j]].
	pending := make([]int, 0, len(ops))
	for i := range ops {
		if results[i].Err = ops[i].Validate(); results[i].Err == nil {
			ops[len(pending)], pending = ops[i], append(pending, i)
		}
	}
	for ops = ops[:len(pending)]; len(ops) > 0; {
		count := min(len(ops), opsPerRequest)
		resp, err := n.forward(ctx, link.Request{Ops: ops[:count]})
		repeats := 0
		for j, i := range pending[:count] {
			switch {
			case err != nil:
				results[i].Err = err
			case resp.Results[j].EndedAt == 0:
				results[i] = resp.Results[j]
			default:
				ops[repeats], pending[repeats] = ops[j], i
				ops[repeats].After = resp.Results[j].EndedAt
				repeats++
			}
		}
		ops, pending = slices.Delete(ops, repeats, count), slices.Delete(pending, repeats, count)
	}
	return results
}
