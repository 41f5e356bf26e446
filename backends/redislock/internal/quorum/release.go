package quorum

import (
	"context"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
)

// Release implements [driver.Backend].
func (b *Backend) Release(ctx context.Context, lease driver.Lease) error {
	if err := b.ready(ctx); err != nil {
		return err
	}
	r := b.startRelease(ctx, lease, false)
	r.wait(ctx, r.decided)
	return r.outcome(ctx, 0)
}

// ForceRelease implements [driver.Forcer].
func (b *Backend) ForceRelease(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
	info, err := b.Inspect(ctx, key)
	if err != nil || len(info.Holders) == 0 || token != 0 && info.Holders[0].Token != token {
		return nil, err
	}
	r := b.startRelease(ctx, driver.Lease{Key: key, Owner: info.Holders[0].Owner, Token: info.Holders[0].Token}, true)
	r.waitAll(ctx)
	switch {
	case !r.decided():
		return nil, r.undecided(ctx)
	case r.nodesWith(0, server.StatusOK) == 0:
		return nil, nil
	}
	return info.Holders, nil
}

func (b *Backend) startRelease(ctx context.Context, lease driver.Lease, forced bool) statusRound {
	ref := b.owners.open(lease.Key, lease.Owner)
	defer ref.close()
	call := b.ownerCall(releaseScript, ref.id, lease.Token, ref.returnedToken() == lease.Token, forced)
	ref.markReleased(lease.Token)
	return b.broadcastStatus(ctx, schedule{timeout: b.opts.NodeTimeout, owner: ref.owner, cleanup: true}, call, lease)
}
