package quorum

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

// Extend implements [driver.Backend].
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	s, err := b.opts.schedule(), b.ready(ctx)
	if deadline, ok := ctx.Deadline(); ok {
		s.timeout = time.Until(deadline) + s.grace // even if NodeTimeout is set
	}
	for _, r := range batch {
		s.grace = min(s.grace, b.opts.scheduleFor(r.Lease.TTL).grace)
		err = cmp.Or(err, b.opts.checkTTL(r.Lease.TTL))
	}
	if err != nil || len(batch) == 0 {
		storeerr.FailAll(batch, err)
		return
	}
	leases, refs, renewals := make([]driver.Lease, len(batch)), make([]ownerRef, len(batch)), make([]renewal, len(batch))
	for i, r := range batch {
		leases[i], refs[i] = r.Lease, b.owners.open(r.Lease.Key, r.Lease.Owner)
		renewals[i] = renewal{r.Lease, refs[i].returnedToken() == r.Lease.Token}
	}
	var responders instances
	r := b.broadcastStatus(ctx, s, func(ctx context.Context, n *node) ([]int64, error) {
		return b.renewOn(ctx, n, &responders, renewals)
	}, leases...)
	// If the first nodes disagree about every lease, no result is kept waiting for a slow one.
	r.waitWithoutGrace(ctx, r.anyDecided)
	r.wait(ctx, r.decided)
	for i := range batch {
		batch[i].Err, batch[i].Lease.Age = r.outcome(ctx, i), 0
		if batch[i].Err == nil && !refs[i].released() {
			refs[i].recordLease(leases[i])
		}
	}
	b.spawn(func() { b.repair(context.WithoutCancel(ctx), r, refs) })
}

// renewal is a lease, and whether this client has returned its token.
type renewal struct {
	driver.Lease
	returned bool
}

// renewOn renews leases on one node. The node may be a proxy that runs a script on the
// shard of its first key, so only a script of its own can tell that a grant is missing.
func (b *Backend) renewOn(ctx context.Context, n *node, responders *instances, renewals []renewal) (statuses []int64, err error) {
	if len(renewals) == 1 {
		return b.sendRenewals(ctx, n, responders, renewals...)
	}
	statuses = slices.Repeat([]int64{server.StatusGone}, len(renewals))
	if n.setupError() == nil && n.conn.RenewsTogether(ctx) {
		if statuses, err = b.sendRenewals(ctx, n, responders, renewals...); err != nil {
			return nil, err
		}
	}
	errs := make([]error, len(renewals))
	var wg sync.WaitGroup
	for i, status := range statuses {
		if status == server.StatusOK {
			continue
		}
		wg.Go(func() {
			var alone []int64
			if alone, errs[i] = b.sendRenewals(ctx, n, responders, renewals[i]); errs[i] == nil {
				statuses[i] = alone[0]
			}
		})
	}
	wg.Wait()
	if err = cmp.Or(errs...); storeerr.HadNoEffect(err) && slices.ContainsFunc(errs, mayHaveEffect) {
		err = errors.New(err.Error()) // other leases may have been renewed
	}
	return statuses, err
}

// sendRenewals renews leases with one script, and returns their statuses.
func (b *Backend) sendRenewals(ctx context.Context, n *node, responders *instances, renewals ...renewal) ([]int64, error) {
	reply, err := n.do(ctx, b.renewalCall(false, renewals...))
	if err != nil {
		return nil, err
	}
	err = reply.ExpectLen(len(renewals) + 1)
	statuses := make([]int64, len(renewals))
	for i := range statuses {
		statuses[i] = reply.Int()
	}
	runID := reply.Text()
	return statuses, cmp.Or(err, reply.Err(), responders.claim(n, runID))
}

func (b *Backend) renewalCall(restore bool, renewals ...renewal) server.Call {
	call := server.Call{Script: extendScript, Args: []any{b.opts.retention(), restore}, Renewal: true}
	if restore {
		call.Script, call.Owners, call.Renewal = restoreScript, []string{renewals[0].Owner}, false
	}
	for _, r := range renewals {
		call.Keys = append(call.Keys, server.RecordKey(b.opts.Prefix, r.Key))
		call.Args = append(call.Args, r.Owner, r.Token, server.Micros(r.TTL), r.returned)
	}
	call.Keys = b.withNodeKeys(call.Keys...)
	return call
}

// repair restores the grants that a majority has renewed on the nodes that lack them.
// It closes refs.
func (b *Backend) repair(ctx context.Context, r statusRound, refs []ownerRef) {
	r.waitAll(ctx)
	ctx, cancel := context.WithDeadline(ctx, r.deadline.Add(r.deadline.Sub(r.started)))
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
	_, _ = n.do(ctx, b.renewalCall(true, renewal{lease, true})) // the next renewal tries again
}
