package consullock

import (
	"cmp"
	"context"
	"errors"
	"slices"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/batch"
)

const (
	// maxWriteOps is the size of the largest write that is batched, guard included.
	maxWriteOps = 5
	// maxBatch is the number of writes that always fit into a transaction.
	maxBatch = maxTxnOps / maxWriteOps
	// maxWritesInFlight is the number of transactions at which writes start to queue.
	maxWritesInFlight = 4
)

// write is a group of operations that apply atomically.
type write struct {
	prefix string // of the keys whose results the caller needs
	guard  guard  // optional
	// latestGuard, if set, replaces guard when the write is sent.
	latestGuard func() guard
	ops         []api.KVTxnOp
	urgent      bool // a release or a renewal waits for it
}

// guard is the version of a session's guard key that a write requires.
type guard struct {
	key   string
	index uint64
}

// outcome is Consul's response to a write.
type outcome struct {
	kvs []*api.KVPair
	// conflict is the message of the first operation that failed. If it is set, the
	// write had no effect.
	conflict    string
	guardFailed bool
}

// newSender returns the batcher for writes that create or delete a ticket. A batch
// has one write per lock at most, so no two tickets of a lock get the same index.
func (b *Backend) newSender() *batch.Sender[write, outcome] {
	return batch.New(batch.Config[write, outcome]{
		Package: pkg, MaxCalls: maxBatch, MaxInFlight: maxWritesInFlight, One: b.commit,
		Many: func(ctx context.Context, writes []write) ([]outcome, error) {
			outcomes, err := b.commitAll(ctx, writes)
			if errors.Is(err, driver.ErrInvalid) {
				return nil, batch.ErrSendAlone // an ACL may deny just one of the keys
			}
			return outcomes, err
		},
	})
}

// commit sends one write.
func (b *Backend) commit(ctx context.Context, w write) (outcome, error) {
	outcomes, err := b.commitAll(ctx, []write{w})
	return outcomes[0], err
}

// commitAll sends independent writes in one transaction. A conflict rolls back all
// of them, but Consul reports every failed operation, so the rest are sent again.
func (b *Backend) commitAll(ctx context.Context, writes []write) ([]outcome, error) {
	outcomes, slots := make([]outcome, len(writes)), b.slots
	if writes[0].urgent {
		slots = b.urgentSlots
	}
	for i, w := range writes {
		if w.latestGuard != nil {
			writes[i].guard = w.latestGuard()
		}
	}
	for {
		ops, sources := combine(writes, outcomes)
		if len(ops) == 0 {
			return outcomes, nil
		}
		resp, err := b.txn(ctx, slots, ops)
		if err != nil || len(resp.Errors) == 0 {
			for i, w := range writes {
				outcomes[i].kvs = pairs(resp.Results, w.prefix)
			}
			return outcomes, err
		}
		for _, e := range slices.Backward(resp.Errors) {
			for _, i := range sources[e.OpIndex] {
				outcomes[i] = outcome{conflict: cmp.Or(e.What, "conflict"), guardFailed: ops[e.OpIndex].KV.Key == writes[i].guard.key}
			}
		}
	}
}

// combine builds a transaction from the writes without a conflict. It checks each
// guard once. sources lists the writes that each operation belongs to.
func combine(writes []write, outcomes []outcome) (ops api.TxnOps, sources [][]int) {
	guardOps := make(map[guard]int)
	for i, w := range writes {
		if outcomes[i].conflict != "" {
			continue
		}
		add := func(op api.KVTxnOp) { ops, sources = append(ops, &api.TxnOp{KV: &op}), append(sources, []int{i}) }
		if op, ok := guardOps[w.guard]; ok {
			sources[op] = append(sources[op], i)
		} else if w.guard.key != "" {
			guardOps[w.guard] = len(ops)
			add(api.KVTxnOp{Verb: api.KVCheckIndex, Key: w.guard.key, Index: w.guard.index})
		}
		for _, op := range w.ops {
			add(op)
		}
	}
	return ops, sources
}

// commitEach sends a write of up to three operations for each ticket. It returns
// the tickets whose writes applied, also with an error.
func (b *Backend) commitEach(ctx context.Context, list []*ticket, opsFor func(*ticket) []api.KVTxnOp) (applied []*ticket, err error) {
	for chunk := range slices.Chunk(list, maxTxnOps/3) {
		writes := make([]write, len(chunk))
		for i, t := range chunk {
			writes[i] = write{prefix: t.name, ops: opsFor(t)}
		}
		outcomes, err := b.commitAll(ctx, writes)
		if err != nil {
			return applied, err
		}
		for i, t := range chunk {
			if outcomes[i].conflict == "" {
				applied = append(applied, t)
			}
		}
	}
	return applied, nil
}
