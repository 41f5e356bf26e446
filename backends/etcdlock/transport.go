package etcdlock

import (
	"context"
	"errors"
	"reflect"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/connectivity"
	"google.golang.org/grpc/status"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/sharedread"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

// These errors leave the outcome of a request unknown.
var (
	errClientClosed       = errors.New("the etcd client is closed; close the manager before the client")
	errReplaced     error = &driver.UnreachableError{Err: errors.New("the connection stopped responding and was replaced")}
)

// maxSends limits the repetition of a request to about 2.5s, as the client does.
const maxSends = 8

// waitForReady makes a request wait for a connection, as the client's own do.
var waitForReady = grpc.WaitForReady(true)

// repeatable lists the methods that can be sent again after an unknown outcome.
var repeatable = []string{methodRange, methodAuthenticate, methodLeaseGrant, methodLeaseRevoke, methodLeaseTimeToLive}

// transport is the [grpc.ClientConnInterface] for a backend's requests. It uses the
// client's connection, or a spare one if that has stopped responding.
type transport struct {
	client  *clientv3.Client
	tasks   *task.Group
	probed  string // a key that the user may read
	stockKV clientv3.KV

	latency     pace.Estimate
	checking    atomic.Bool
	slowChecks  int                   // in a row that found the cluster only slow; used only while checking is set
	lastFailure atomic.Pointer[error] // nil after a response from etcd

	clusterID                  atomic.Uint64 // the last that the endpoints agreed on
	comparisons, voterSearches *sharedread.Group[struct{}]

	mu   sync.Mutex
	conn *connection
}

func newTransport(client *clientv3.Client, tasks *task.Group, probed string) *transport {
	t := &transport{client: client, tasks: tasks, probed: probed}
	t.stockKV = clientv3.NewKVFromKVClient(stub{conn: t}, client)
	t.conn = t.newConnection(client.ActiveConnection())
	t.comparisons, t.voterSearches = sharedread.New(tasks, t.compareEndpoints), sharedread.New(tasks, t.findVoter)
	return t
}

// kv returns the KV for requests. One that the application has wrapped may rename
// keys, so it cannot be bypassed.
func (t *transport) kv() clientv3.KV {
	if reflect.TypeOf(t.client.KV) != reflect.TypeOf(t.stockKV) {
		return t.client.KV
	}
	return t.stockKV
}

func (t *transport) clientClosed() bool {
	return t.client.ActiveConnection().GetState() == connectivity.Shutdown
}

// Invoke implements [grpc.ClientConnInterface].
func (t *transport) Invoke(ctx context.Context, method string, req, reply any, opts ...grpc.CallOption) error {
	for sends := 1; ; sends++ {
		conn := t.current()
		err := conn.invoke(ctx, method, req, reply, opts)
		switch {
		case err == nil:
			return t.checkCluster(ctx, reply)
		case t.clientClosed():
			return errClientClosed
		case fromLearner(err) && sends < maxSends && conn.leaveLearner(ctx):
			continue
		}
		retry := errors.Is(err, errReplaced) || status.Code(err) == codes.Unavailable || interrupted(err)
		if !retry || !slices.Contains(repeatable, method) || sends == maxSends {
			return err
		}
		if task.Sleep(ctx, pace.Retry(sends)) != nil {
			return status.FromContextError(ctx.Err()).Err()
		}
	}
}

// NewStream implements [grpc.ClientConnInterface].
func (t *transport) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	return t.current().NewStream(ctx, desc, method, opts...)
}

// interrupted reports whether a status has the code of an ended context.
func interrupted(err error) bool {
	code := status.Code(err)
	return code == codes.Canceled || code == codes.DeadlineExceeded
}

// observe records a failure, to explain why later calls time out.
func (t *transport) observe(err error) {
	if err == nil || fromEtcd(err) && status.Code(err) != codes.Unavailable {
		t.lastFailure.Store(nil)
	} else {
		t.lastFailure.Store(&err)
	}
}

// connection is a gRPC connection during the time in which a transport uses it.
type connection struct {
	*grpc.ClientConn
	t       *transport
	inUse   context.Context
	abandon context.CancelFunc

	reachesLearner atomic.Bool
}

func (t *transport) newConnection(conn *grpc.ClientConn) *connection {
	c := &connection{ClientConn: conn, t: t}
	c.inUse, c.abandon = context.WithCancel(context.Background())
	return c
}

// begin returns the context for one request. It ends with the cause errReplaced
// if the request is slow, and a check finds a better connection.
func (c *connection) begin(parent context.Context) (_ context.Context, end func()) {
	ctx, cancel := context.WithCancelCause(parent)
	stop := context.AfterFunc(c.inUse, func() { cancel(errReplaced) })
	if c.GetState() == connectivity.TransientFailure {
		c.suspect()
	}
	timer := time.AfterFunc(c.t.patience(), func() {
		for ctx.Err() == nil {
			c.suspect()
			_ = task.Sleep(ctx, c.t.patience())
		}
	})
	return ctx, func() {
		if timer.Stop() && errors.Is(parent.Err(), context.DeadlineExceeded) {
			c.suspect()
		}
		stop()
		cancel(nil)
	}
}

// invoke sends a request at most once, unless etcd refuses it without effect.
func (c *connection) invoke(parent context.Context, method string, req, reply any, opts []grpc.CallOption) error {
	ctx, end := c.begin(withAuthVia(parent, c.t))
	defer end()
	// The client repeats even a write after these codes, which a proxy can return
	// for a request that it has forwarded. Only the end of the context stops that.
	stopRetries := grpc.OnFinish(func(err error) {
		if interrupted(err) {
			end()
		}
	})
	sent := time.Now()
	err := c.Invoke(ctx, method, req, reply, append(slices.Clip(opts), stopRetries)...)
	if err == nil {
		c.t.latency.Observe(time.Since(sent))
	}
	switch r, ok := reply.(response); {
	case err == nil && ok && r.GetHeader() == nil:
		err = errBadResponse
	case err != nil && (parent.Err() != nil || endedAtServer(parent, err) != nil):
		return err
	case err != nil && errors.Is(context.Cause(ctx), errReplaced):
		return errReplaced
	}
	c.t.observe(err)
	return err
}

// NewStream opens a stream on this connection.
func (c *connection) NewStream(ctx context.Context, desc *grpc.StreamDesc, method string, opts ...grpc.CallOption) (grpc.ClientStream, error) {
	if c.t.clientClosed() {
		return nil, errClientClosed
	}
	return c.ClientConn.NewStream(withAuthVia(ctx, c.t), desc, method, append(slices.Clip(opts), c.leaveLearnerAfterStream())...)
}
