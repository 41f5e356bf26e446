package remotelock

import (
	"cmp"
	"context"
	"slices"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/forcedby"
)

// Release implements [driver.Backend].
func (b *Backend) Release(ctx context.Context, lease driver.Lease) error {
	if err := cmp.Or(apiconv.CheckNames(lease.Key, lease.Owner), b.awaitAcquisitions(ctx, lease.Owner)); err != nil {
		return err
	}
	_, err := b.step(ctx, &dlmv1.Step{Op: &dlmv1.Step_Release{Release: apiconv.EncodeLease(lease)}})
	return err
}

// awaitAcquisitions keeps a release from overtaking an abandoned acquisition,
// which would then take the key for nobody.
func (b *Backend) awaitAcquisitions(ctx context.Context, owner string) error {
	b.mu.Lock()
	calls := slices.Clone(b.acquiring[owner])
	b.mu.Unlock()
	for _, c := range calls {
		select {
		case <-c.reply.Ready():
		case <-ctx.Done():
			return apiconv.NotApplied(ctx.Err())
		}
	}
	return nil
}

// Downgrade implements [driver.Downgrader].
func (b *Backend) Downgrade(ctx context.Context, lease driver.Lease) error {
	if err := apiconv.CheckNames(lease.Key, lease.Owner); err != nil {
		return err
	}
	_, err := b.step(ctx, &dlmv1.Step{Op: &dlmv1.Step_Downgrade{Downgrade: apiconv.EncodeLease(lease)}})
	return err
}

// ForceRelease implements [driver.Forcer]. It is never repeated, as a second
// attempt could remove the next holder.
func (b *Backend) ForceRelease(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
	n, err := b.nodes.get(ctx)
	if err := cmp.Or(err, apiconv.CheckNames(key, "")); err != nil {
		return nil, err
	}
	req := &dlmv1.ForceReleaseRequest{Key: key, Token: token, Label: apiconv.Note(forcedby.FromContext(ctx))}
	req.Deadline, req.OtherDeadlines = n.clocks.after(startWithin(b.nodes.patience()))
	defer b.nodes.watch(ctx, n)()
	res, err := n.locks.ForceRelease(ctx, req)
	removed := slices.Concat(res.GetRemoved(), apiconv.Detail(err).GetRemoved())
	return apiconv.Map(removed, apiconv.DecodeHolder), b.rpcError(ctx, n, err)
}
