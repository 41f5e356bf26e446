package etcdlock

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

const (
	defaultListLimit = 1000
	// maxPage bounds the locks that one request asks for.
	maxPage = 1000
	// maxLeaseQueries bounds the concurrent TimeToLive requests of a backend.
	maxLeaseQueries = 16
)

// Inspect implements [driver.Inspector]. etcd keeps no times, so Held and Waiting
// compare the owner's clock with the local one. Remaining is in whole seconds.
func (b *Backend) Inspect(ctx context.Context, key string) (info driver.KeyInfo, err error) {
	err = b.run(ctx, func() error {
		resp, err := b.inspections.get(ctx, b.queueOp(key))
		if err != nil {
			return err
		}
		list, err := parseTickets(b.opts.Prefix, resp.Kvs)
		if err != nil {
			return err
		}
		leases := holdersByLease{}
		info = leases.describe(key, list)
		return b.fillRemaining(ctx, leases)
	})
	return info, err
}

// List implements [driver.Inspector].
func (b *Backend) List(ctx context.Context, prefix, afterKey string, limit int) (found []driver.KeyInfo, err error) {
	if limit <= 0 {
		limit = defaultListLimit
	}
	// With an empty afterKey, this skips the guard keys.
	start := max(b.opts.Prefix+escape(prefix), lockEnd(b.opts.Prefix, afterKey))
	err = b.run(ctx, func() error {
		queues, err := b.scan(ctx, start, after(b.opts.Prefix+escape(prefix)), limit)
		if err != nil {
			return err
		}
		leases := holdersByLease{}
		for _, list := range queues {
			slices.SortFunc(list, func(a, b ticket) int { return cmp.Compare(a.rev, b.rev) })
			found = append(found, leases.describe(list[0].key, list))
		}
		return b.fillRemaining(ctx, leases)
	})
	return found, err
}

// scan returns the tickets of the first limit locks in a range.
//
// etcd counts all keys of a range, whatever the limit, which would make paging
// quadratic. So scan starts with the keys that share as many bytes with start as
// the keys of the previous page did, and widens the range when those run out.
func (b *Backend) scan(ctx context.Context, start, end string, limit int) (queues [][]ticket, _ error) {
	first, depth, step := start, min(int(b.pageDepth.Load()), len(start)), 1
	for extra := 1; start < end; { // one more key shows where the last lock ends
		stop := min(end, after(first[:max(depth, len(b.opts.Prefix))]))
		if stop <= start {
			depth, step = depth-step, 2*step
			continue
		}
		size := min(limit-len(queues), maxPage) + extra
		resp, err := b.get(ctx, clientv3.OpGet(start, clientv3.WithRange(stop), clientv3.WithLimit(int64(size))))
		if err != nil {
			return nil, err
		}
		queues = groupByLock(queues, ticketsAmong(b.opts.Prefix, resp.Kvs))
		switch {
		case len(queues) > limit:
			b.pageDepth.Store(int64(commonPrefix(queues[0][0].name, queues[limit][0].name)))
			return queues[:limit], nil
		case resp.More && len(resp.Kvs) > 0:
			start, extra = string(resp.Kvs[len(resp.Kvs)-1].Key)+"\x00", maxPage
		default:
			start = stop
		}
	}
	return queues, nil
}

// groupByLock appends tickets, which are sorted by name, to their locks' queues.
func groupByLock(queues [][]ticket, list []ticket) [][]ticket {
	for _, t := range list {
		if last := len(queues) - 1; last >= 0 && queues[last][0].key == t.key {
			queues[last] = append(queues[last], t)
		} else {
			queues = append(queues, []ticket{t})
		}
	}
	return queues
}

func commonPrefix(a, b string) (n int) {
	for n < min(len(a), len(b)) && a[n] == b[n] {
		n++
	}
	return n
}

// ForceRelease implements [driver.Forcer]. It removes the holders at the time of
// the call, in several transactions if there are several. Their successors stay.
func (b *Backend) ForceRelease(ctx context.Context, key string, token int64) (removed []driver.HolderInfo, err error) {
	err = b.run(ctx, func() error {
		resp, err := b.get(ctx, b.queueOp(key))
		if err != nil {
			return err
		}
		list := ticketsAmong(b.opts.Prefix, resp.Kvs)
		list = slices.DeleteFunc(list[:tickets.Holders(list)], func(t ticket) bool { return token != 0 && t.rev != token })
		leases := holdersByLease{}
		holders := leases.describe(key, list).Holders
		_ = b.fillRemaining(ctx, leases) // only for the report; it must not prevent the release
		for i, one := range b.deleteEach(ctx, list) {
			if one == nil {
				removed = append(removed, holders[i])
			} else if !errors.Is(one, driver.ErrLost) && (err == nil || storeerr.HadNoEffect(err)) {
				err = one
			}
		}
		return err
	})
	return removed, err
}

// deleteEach deletes tickets concurrently, so that the requests are batched.
func (b *Backend) deleteEach(ctx context.Context, list []ticket) []error {
	errs := make([]error, len(list))
	var g errgroup.Group
	g.SetLimit(maxBatch * maxBatchesInFlight)
	for i, t := range list {
		g.Go(func() error {
			errs[i] = b.deleteTicket(ctx, t.key, t.name, t.rev)
			return nil
		})
	}
	_ = g.Wait()
	return errs
}

// holdersByLease groups the holders whose Remaining is still to be filled in.
type holdersByLease map[clientv3.LeaseID][]*driver.HolderInfo

// describe describes a lock and adds its holders.
func (h holdersByLease) describe(key string, list []ticket) driver.KeyInfo {
	now := time.Now()
	info := tickets.Describe(key, list, func(t ticket) driver.HolderInfo {
		return driver.HolderInfo{Owner: t.owner, Token: t.rev, TTL: t.ttl, Held: max(now.Sub(cmp.Or(t.made, now)), 0)}
	})
	for i := range info.Holders {
		h[list[i].lease] = append(h[list[i].lease], &info.Holders[i])
	}
	return info
}

// fillRemaining sets Remaining, with one request per lease.
func (b *Backend) fillRemaining(ctx context.Context, leases holdersByLease) error {
	g, groupCtx := errgroup.WithContext(ctx)
	g.SetLimit(maxLeaseQueries)
	for id, holders := range leases {
		g.Go(func() error {
			resp, err := b.queryLease(groupCtx, id)
			if err != nil {
				return err
			}
			for _, h := range holders {
				h.Remaining = time.Duration(max(resp.TTL, 0)) * time.Second
			}
			return nil
		})
	}
	return b.classify(ctx, g.Wait())
}

// queryLease sends a TimeToLive request. It keeps its place in the gate if ctx ends, because
// the server still has to serve it.
func (b *Backend) queryLease(ctx context.Context, id clientv3.LeaseID) (*pb.LeaseTimeToLiveResponse, error) {
	if !b.leaseQueries.Enter(ctx.Done()) {
		return nil, ctx.Err()
	}
	var resp *pb.LeaseTimeToLiveResponse
	var err error
	done := make(chan struct{})
	go func() {
		defer close(done)
		defer b.leaseQueries.Leave()
		defer pkg.Recover(&err)
		ctx, cancel := task.CleanupContext(ctx, b.slowTimeout(backgroundTimeout))
		defer cancel()
		defer context.AfterFunc(b.tasks.Context(), cancel)()
		resp, err = b.leases.LeaseTimeToLive(ctx, &pb.LeaseTimeToLiveRequest{ID: int64(id)}, waitForReady)
	}()
	select {
	case <-done:
		return resp, err
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}
