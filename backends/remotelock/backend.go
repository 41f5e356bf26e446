package remotelock

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"sync"

	"connectrpc.com/connect"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/flow"
	"github.com/go-dlm/dlm/internal/apiconv"
)

// Backend is a client of one cluster. It is safe for concurrent use.
type Backend struct {
	nodes   *selector
	props   driver.Properties
	batcher *flow.Batcher[*call]

	mu        sync.Mutex
	acquiring map[string][]*call // unfinished acquisitions, by owner
}

var (
	_ driver.Backend       = (*Backend)(nil)
	_ driver.Notifier      = (*Backend)(nil)
	_ driver.Inspector     = (*Backend)(nil)
	_ driver.Forcer        = (*Backend)(nil)
	_ driver.Downgrader    = (*Backend)(nil)
	_ driver.MultiAcquirer = (*Backend)(nil)
	_ driver.Resizer       = (*Backend)(nil)
	_ driver.Checker       = (*Backend)(nil)
)

// New connects to a node and reads the store's properties. It fails if no node
// responds within Options.Timeout. The context bounds only this call.
//
// An endpoint is a host:port, which stands for all addresses of the host, or an
// SRV name such as _dlm._tcp.example.com. Names are resolved at each reconnect.
func New(ctx context.Context, endpoints []string, opts *Options) (*Backend, error) {
	options, err := opts.withDefaults()
	if err := cmp.Or(err, checkEndpoints(endpoints)); err != nil {
		return nil, err
	}
	b := &Backend{nodes: newSelector(slices.Clone(endpoints), options), acquiring: make(map[string][]*call)}
	b.batcher = flow.NewBatcher(maxBatch, maxBatchesInFlight, func(take func() []*call) { b.send(take()) })
	b.batcher.SerializeFrom(largeBatch)
	n, err := b.nodes.await(ctx)
	if err != nil {
		b.nodes.close()
		return nil, err
	}
	b.props = apiconv.DecodeProperties(n.info.Properties)
	b.props.Name = "remote"
	return b, nil
}

// NewLockManager returns a manager over [New].
func NewLockManager(ctx context.Context, endpoints []string, cfg *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := New(ctx, endpoints, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(b, cfg)
}

// Properties returns those of the daemon's store, under the name "remote".
func (b *Backend) Properties() driver.Properties { return b.props }

// Cluster calls f once with the administration API of the current node, and
// converts its error to those of this package.
func (b *Backend) Cluster(ctx context.Context, f func(dlmv1connect.ClusterServiceClient) error) error {
	n, err := b.nodes.get(ctx)
	if err != nil {
		return err
	}
	return b.callCluster(ctx, n, f)
}

func (b *Backend) callCluster(ctx context.Context, n *node, f func(dlmv1connect.ClusterServiceClient) error) error {
	err := f(dlmv1connect.NewClusterServiceClient(n, n.url, clientOptions))
	if _, fromRPC := errors.AsType[*connect.Error](err); fromRPC {
		return b.rpcError(ctx, n, err)
	}
	return err
}

// Close implements [driver.Backend].
func (b *Backend) Close() error {
	b.nodes.close()
	b.finish(b.batcher.Close(), driver.ErrClosed)
	b.batcher.Wait()
	return nil
}
