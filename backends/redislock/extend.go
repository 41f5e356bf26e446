package redislock

import (
	"context"
	"errors"
	"slices"
	"sync"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Extend implements [driver.Backend].
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	if err := b.readyToLease(ctx); err != nil || len(batch) == 0 {
		storeerr.FailAll(batch, err)
		return
	}
	tooLong := func(r driver.Renewal) bool { return b.opts.checkTTL(r.Lease.TTL) != nil }
	shared := len(batch) > 1 && !slices.ContainsFunc(batch, tooLong) && b.conn.RenewsTogether(ctx)
	if shared {
		call := b.renewalCall(batch, true)
		call.FailIfMigrating = true
		b.renew(ctx, call, batch)
	}
	var wg sync.WaitGroup
	for one := range slices.Chunk(batch, 1) {
		// A shared script does not find a lock that is on another server.
		if err := one[0].Err; !shared || errors.Is(err, driver.ErrLost) || server.HasCode(err, "CROSSSLOT", "TRYAGAIN") {
			wg.Go(func() { b.extendAlone(ctx, one) })
		}
	}
	wg.Wait()
}

// extendAlone renews one grant. A migrating slot runs a script only if all its keys exist
// on one node, and an exclusive lock has no set of holders. So it is tried without that key next.
func (b *Backend) extendAlone(ctx context.Context, one []driver.Renewal) {
	if one[0].Err = b.opts.checkTTL(one[0].Lease.TTL); one[0].Err != nil {
		return
	}
	call := b.renewalCall(one, true)
	call.FailIfMigrating = true
	b.renew(ctx, call, one)
	if server.HasCode(one[0].Err, "TRYAGAIN") {
		b.renew(ctx, b.renewalCall(one, false), one)
	}
	if server.HasCode(one[0].Err, "TRYAGAIN") {
		b.renew(ctx, b.renewalCall(one, true), one)
	}
}

func (b *Backend) renewalCall(batch []driver.Renewal, declareHolders bool) server.Call {
	call := server.Call{Script: extendScript, Args: []any{b.retention.standard}, Ack: true, Renewal: true}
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
	reply, err := b.renewInTerm(ctx, batch[0].Lease.Key, call)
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
