package remotelock

import (
	"cmp"
	"context"
	"errors"
	"math"
	"slices"
	"sync"

	"connectrpc.com/connect"

	"github.com/go-dlm/dlm"
	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/flow"
	"github.com/go-dlm/dlm/internal/apiconv"
)

// Backend is a client of one cluster. It is safe for concurrent use.
type Backend struct {
	nodes    *selector
	props    driver.Properties
	onRaft   bool
	batcher  *flow.Batcher[*call]
	releases *flow.Batcher[*call] // while the batcher has a backlog
	renewals *flow.Batcher[*call]
	reads    chan struct{} // has an element for each read in progress
	pause    pauseWarner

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
// responds in time; see Options.Timeout. The context bounds only this call.
//
// An endpoint is a host:port, which stands for all addresses of the host, or an
// SRV name such as _dlm._tcp.example.com. Names are resolved at each reconnect.
func New(ctx context.Context, endpoints []string, opts *Options) (*Backend, error) {
	options, err := opts.withDefaults()
	if err := cmp.Or(err, checkEndpoints(endpoints)); err != nil {
		return nil, err
	}
	nodes := newSelector(slices.Clone(endpoints), options)
	n, err := nodes.await(ctx)
	if err != nil {
		nodes.close()
		return nil, err
	}
	b := newBackend(nodes, n.info)
	b.props.TokenOffset = options.TokenOffset
	b.pause.logger = options.Logger
	return b, nil
}

func newBackend(nodes *selector, info *dlmv1.InfoResponse) *Backend {
	b := &Backend{
		nodes: nodes, props: apiconv.DecodeProperties(info.Properties), onRaft: info.ClusterId != "",
		reads: make(chan struct{}, maxReads), acquiring: make(map[string][]*call),
	}
	b.props.Name = "remote"
	b.batcher = flow.NewBatcher(maxBatch, maxBatchesInFlight, func(take func() []*call) { b.send(b.batcher, take()) })
	b.batcher.SerializeFrom(largeBatch)
	b.releases = flow.NewBatcher(maxBatch, maxBatchesInFlight, func(take func() []*call) { b.send(b.releases, take()) })
	b.releases.SerializeFrom(largeBatch)
	b.renewals = flow.NewBatcher(math.MaxInt, 1, func(take func() []*call) { b.sendRenewals(take()) })
	return b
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
	defer b.nodes.watch(ctx, n)()
	err := f(dlmv1connect.NewClusterServiceClient(n, n.url, clientOptions))
	if _, fromRPC := errors.AsType[*connect.Error](err); fromRPC {
		return b.rpcError(ctx, n, err)
	}
	return err
}

// Close implements [driver.Backend].
func (b *Backend) Close() error {
	b.nodes.close()
	for _, queue := range []*flow.Batcher[*call]{b.batcher, b.releases, b.renewals} {
		b.finish(queue, queue.Close(), driver.ErrClosed)
		queue.Wait()
	}
	return nil
}
