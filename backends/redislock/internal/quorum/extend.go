package quorum

import (
	"cmp"
	"context"
	"sync"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Extend implements [driver.Backend].
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	timeout, err := b.opts.NodeTimeout, b.ready(ctx)
	for _, r := range batch {
		timeout, err = min(timeout, b.opts.timeoutFor(r.Lease.TTL)), cmp.Or(err, b.opts.checkTTL(r.Lease.TTL))
	}
	if err != nil || len(batch) == 0 {
		storeerr.FailAll(batch, err)
		return
	}
	call := server.Call{Script: extendScript, Args: []any{b.opts.retention(), false}, Renewal: true}
	leases, refs := make([]driver.Lease, len(batch)), make([]ownerRef, len(batch))
	for i, r := range batch {
		leases[i], refs[i] = r.Lease, b.owners.open(r.Lease.Key, r.Lease.Owner)
		b.addRenewal(&call, leases[i], refs[i])
	}
	r := b.broadcastStatus(ctx, schedule{timeout: timeout}, call, leases...)
	r.wait(ctx, r.decided)
	for i := range batch {
		batch[i].Err, batch[i].Lease.Age = r.outcome(ctx, i), 0
		if batch[i].Err == nil && !refs[i].released() {
			refs[i].recordLease(leases[i])
		}
	}
	b.spawn(func() { b.repair(context.WithoutCancel(ctx), r, refs) })
}

func (b *Backend) addRenewal(call *server.Call, lease driver.Lease, ref ownerRef) {
	call.Keys = append(call.Keys, server.RecordKey(b.opts.Prefix, lease.Key))
	call.Args = append(call.Args, lease.Owner, lease.Token, server.Micros(lease.TTL), ref.returnedToken() == lease.Token)
}

// repair restores the grants that a majority has renewed on the nodes that lack them.
// It closes refs.
func (b *Backend) repair(ctx context.Context, r statusRound, refs []ownerRef) {
	r.waitAll(ctx)
	ctx, cancel := context.WithDeadline(ctx, r.deadline.Add(b.opts.NodeTimeout))
	defer cancel()
	var wg sync.WaitGroup
	for i, ref := range refs {
		for _, index := range r.responded {
			if n := b.nodes[index]; r.results[index].value[i] == server.StatusGone && r.found(i) {
				wg.Go(ref.inOrder(n, func() { b.restore(ctx, n, r.leases[i], ref) }))
			}
		}
		ref.close()
	}
	wg.Wait()
}

// restore runs in the owner's order, so a release either is seen here or follows it.
func (b *Backend) restore(ctx context.Context, n *node, lease driver.Lease, ref ownerRef) {
	if ref.released() || ref.returnedToken() != lease.Token {
		return
	}
	call := server.Call{Script: restoreScript, Args: []any{b.opts.retention(), true}, Owners: []string{lease.Owner}}
	b.addRenewal(&call, lease, ref)
	_, _ = n.do(ctx, call) // the next renewal tries again
}
