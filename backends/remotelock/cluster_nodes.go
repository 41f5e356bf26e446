package remotelock

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"

	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
)

// ClusterOrNodes is [Backend.Cluster] if the current node had a leader when it was
// selected. Otherwise the nodes may differ, so it calls f for each one that responds,
// concurrently. It then fails only if all calls do.
func (b *Backend) ClusterOrNodes(ctx context.Context, f func(dlmv1connect.ClusterServiceClient) error) error {
	current, err := b.nodes.get(ctx)
	if err != nil {
		return err
	}
	if current.info.Available {
		return b.callCluster(ctx, current, f)
	}
	probes := b.nodes.probeAll(ctx, b.nodes.patience(), b.nodes.patience())
	defer closeExcept(probes, nil)
	probes, err = keepOneCluster(probes)
	if err != nil {
		return err
	}
	errs := make([]error, len(probes))
	var calls sync.WaitGroup
	for i, p := range probes {
		calls.Go(func() {
			if p.err == nil {
				p.node.retire = func() {} // it was never selected
				p.err = b.callCluster(ctx, p.node, f)
			}
			if p.err != nil {
				errs[i] = fmt.Errorf("%s: %w", p.addr, p.err)
			}
		})
	}
	calls.Wait()
	if slices.Contains(errs, nil) {
		return nil
	}
	return errors.Join(errs...)
}
