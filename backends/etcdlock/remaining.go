package etcdlock

import (
	"context"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"golang.org/x/sync/errgroup"

	"github.com/go-dlm/dlm/driver"
)

// maxLeaseQueries bounds the concurrent TimeToLive requests of one call.
const maxLeaseQueries = 16

// holdersByLease groups the holders whose Remaining is still to be filled in.
type holdersByLease map[clientv3.LeaseID][]*driver.HolderInfo

// add adds the holders of a lock, given its tickets.
func (h holdersByLease) add(info driver.KeyInfo, list []ticket) {
	for i := range info.Holders {
		h[list[i].lease] = append(h[list[i].lease], &info.Holders[i])
	}
}

// fillRemaining sets Remaining, with one request per lease.
func (b *Backend) fillRemaining(ctx context.Context, leases holdersByLease) error {
	g, groupCtx := errgroup.WithContext(ctx)
	g.SetLimit(maxLeaseQueries)
	for id, holders := range leases {
		g.Go(func() error {
			resp, err := b.client.TimeToLive(groupCtx, id)
			if err != nil {
				return err
			}
			for _, h := range holders {
				h.Remaining = time.Duration(max(resp.TTL, 0)) * time.Second
			}
			return nil
		})
	}
	return classify(ctx, g.Wait(), b.opts.Prefix)
}
