package redislock

import (
	"context"
	"slices"
	"sync"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Extend implements [driver.Backend].
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	if err := b.ready(ctx); err != nil || len(batch) == 0 {
		storeerr.FailAll(batch, err)
		return
	}
	if b.conn.Cluster == nil {
		call := b.renewalCall(batch, true)
		call.FailIfMigrating = true
		if b.renew(ctx, call, batch); !server.HasCode(batch[0].Err, "CROSSSLOT", "TRYAGAIN") {
			return
		}
	}
	var wg sync.WaitGroup
	for one := range slices.Chunk(batch, 1) {
		wg.Go(func() { b.extendInCluster(ctx, one) })
	}
	wg.Wait()
}

// extendInCluster renews one grant. A migrating slot runs a script only if all its keys
// exist on one node, so the set of holders is declared only if the lock has one.
func (b *Backend) extendInCluster(ctx context.Context, one []driver.Renewal) {
	if b.renew(ctx, b.renewalCall(one, false), one); server.HasCode(one[0].Err, "TRYAGAIN") {
		b.renew(ctx, b.renewalCall(one, true), one)
	}
}

func (b *Backend) renewalCall(batch []driver.Renewal, declareHolders bool) server.Call {
	call := server.Call{Script: extendScript, Args: []any{b.retention}, Ack: true, Renewal: true}
	for _, r := range batch {
		record := server.RecordKey(b.opts.Prefix, r.Lease.Key)
		call.Keys = append(call.Keys, record)
		if declareHolders {
			call.Keys = append(call.Keys, record+server.HoldersSuffix)
		}
		call.Args = append(call.Args, r.Lease.Owner, r.Lease.Token, server.Micros(r.Lease.TTL))
	}
	return call
}

// renew makes the call and stores each result in the batch.
func (b *Backend) renew(ctx context.Context, call server.Call, batch []driver.Renewal) {
	reply, err := b.conn.Do(ctx, call)
	if err == nil {
		err = reply.ExpectLen(len(batch))
	}
	if err != nil {
		storeerr.FailAll(batch, err)
		return
	}
	for i := range batch {
		r := &batch[i]
		r.Err, r.Lease.Age = reply.Status(r.Lease), 0
		if r.Err == nil && reply.Unacked != nil {
			r.Err = reply.Unacked
		}
	}
}
