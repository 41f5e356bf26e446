// Package remotelock is the client of the dlm daemon (`dlm serve`).
//
// A backend uses one HTTP/2 connection and batches concurrent calls on it. It
// prefers the Raft leader, and moves to another node when its node dies, stops
// responding or cannot reach the store. Locks and queue positions survive the move.
//
// The guarantees and tokens are those of the daemon's store. A lock belongs to the
// authenticated client: any process with its credentials can extend or release it.
//
// Importing the package registers dlm:// and dlms:// with package dlmurl.
package remotelock

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"net"
	"slices"
	"strings"
	"sync"
	"time"

	"connectrpc.com/connect"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/flow"
	"github.com/go-dlm/dlm/internal/apiconv"
)

// Refusals by the daemon. All match [driver.ErrNotApplied]. A manager retries
// ErrRateLimited; the others also match [driver.ErrInvalid] and fail at once.
var (
	ErrUnauthenticated  = apiconv.ErrUnauthenticated
	ErrPermissionDenied = apiconv.ErrPermissionDenied
	ErrRateLimited      = apiconv.ErrRateLimited
	ErrQuotaExceeded    = apiconv.ErrQuotaExceeded
)

const (
	defaultTimeout = 2 * time.Second
	minTimeout     = 100 * time.Millisecond
	maxTimeout     = time.Minute
)

// Options configures a backend. Nil means the defaults.
type Options struct {
	// Token is the bearer token. Without TLS it is sent in clear text.
	Token string
	// TLS enables TLS. Set its Certificates for mutual TLS.
	TLS *tls.Config
	// Timeout is how long a node may take to respond before the backend leaves
	// it. Keep it below a third of the shortest TTL. From 100ms to 1m. Defaults to 2s.
	Timeout time.Duration
	// Resolver looks up the endpoints. Defaults to [net.DefaultResolver].
	Resolver *net.Resolver
	// Dial connects to a resolved address. Defaults to [net.Dialer.DialContext].
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
}

func (o *Options) withDefaults() (Options, error) {
	out := *cmp.Or(o, &Options{})
	out.Timeout = cmp.Or(out.Timeout, defaultTimeout)
	out.Resolver = cmp.Or(out.Resolver, net.DefaultResolver)
	if out.Timeout < minTimeout || out.Timeout > maxTimeout {
		return out, apiconv.Invalidf("Options.Timeout is %v, must be between %v and %v", out.Timeout, minTimeout, maxTimeout)
	}
	if strings.ContainsFunc(out.Token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return out, apiconv.Invalidf("the token must be printable ASCII without spaces")
	}
	return out, nil
}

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
	err = f(dlmv1connect.NewClusterServiceClient(n, n.url, clientOptions))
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
