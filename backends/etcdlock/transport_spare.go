package etcdlock

import (
	"context"
	"sync"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"google.golang.org/grpc"
	"google.golang.org/grpc/connectivity"

	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

// gRPC gives up a silent connection after 10s at the earliest, and never without
// keepalives. Until then it also goes on sending to a member that hangs.
//
// These times cost a slow cluster no renewal: a request ends only if a new connection has
// responded before the old one.
const (
	// silentAfter is the length of each step before a connection is replaced: a
	// request is slow, then probes are, and they still are after a spare has responded.
	silentAfter = 500 * time.Millisecond
	// maxSilence bounds how far slow responses lengthen the first two steps.
	maxSilence = 4 * time.Second
	// spareTimeout bounds connecting and probing, together with the usual response time.
	spareTimeout = 3 * time.Second
)

// patience returns how long a request may go without a response before its connection is suspect.
func (t *transport) patience() time.Duration { return t.latency.Patience(silentAfter, maxSilence) }

// current returns the connection for a new request. A spare is kept until it fails.
func (t *transport) current() *connection {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.conn.spare() && (t.conn.GetState() != connectivity.Ready || t.clientClosed()) {
		t.use(t.client.ActiveConnection())
	}
	return t.conn
}

func (c *connection) spare() bool { return c.ClientConn != c.t.client.ActiveConnection() }

// use switches to conn, and ends the requests in flight. The mutex is held.
func (t *transport) use(conn *grpc.ClientConn) {
	old := t.conn
	t.conn = t.newConnection(conn)
	if old.abandon(); old.spare() {
		go old.Close() // it can wait for a silent peer
	}
}

// close closes the spare connection. The backend's tasks have been stopped.
func (t *transport) close() {
	t.mu.Lock()
	defer t.mu.Unlock()
	if t.conn.spare() {
		_ = t.conn.Close()
	}
}

// replaceWith makes the transport use a spare, unless c has been replaced already.
func (c *connection) replaceWith(spare *grpc.ClientConn) {
	t := c.t
	t.mu.Lock()
	wanted := t.conn == c && !t.tasks.Stopped()
	if wanted {
		t.use(spare)
	}
	t.mu.Unlock()
	if !wanted {
		_ = spare.Close()
	}
}

// suspect checks the connection in the background, unless a check is running.
func (c *connection) suspect() {
	t := c.t
	if c.inUse.Err() != nil || t.checking.Swap(true) {
		return
	}
	t.tasks.Go(func() {
		defer t.checking.Store(false)
		// Each spare costs a login, so the checks of a cluster that is only slow become rarer.
		if c.check(t.tasks.Context()) {
			t.slowChecks++
		} else {
			t.slowChecks = 0
		}
		backoff := pace.Backoff{First: silentAfter, Max: maxSilence}
		_ = task.Sleep(t.tasks.Context(), backoff.Ceiling(t.slowChecks+1))
	})
}

// check replaces the connection if it does not respond and a new one does. A
// cluster that is only slow is slow on both. It reports whether it dialled in vain,
// because the connection responded after all.
func (c *connection) check(ctx context.Context) (onlySlow bool) {
	failed := c.GetState() == connectivity.TransientFailure
	unanswered, answered := context.WithCancel(ctx)
	var probing sync.WaitGroup
	defer probing.Wait()
	defer answered()
	probing.Go(func() {
		c.probeEndpoints(unanswered)
		answered()
	})
	if failed {
		c.ResetConnectBackoff() // it grows to two minutes
	} else if task.Sleep(unanswered, c.t.patience()) != nil {
		return false
	}
	switch spare := c.t.dialSpare(unanswered); {
	case spare == nil:
	case task.Sleep(unanswered, silentAfter) != nil:
		_ = spare.Close()
	default:
		c.replaceWith(spare)
		return false
	}
	return !failed && unanswered.Err() != nil
}

// probeEndpoints waits for any response to one probe per endpoint. The client uses
// its endpoints in turn.
func (c *connection) probeEndpoints(ctx context.Context) {
	var probes sync.WaitGroup
	for range c.t.client.Endpoints() {
		probes.Go(func() {
			// A refused token is a response too. Replacing it would take long on a busy server.
			ctx, responded := context.WithCancel(ctx)
			defer responded()
			_, _ = c.t.probe(ctx, c.ClientConn, waitForReady, grpc.OnFinish(func(error) { responded() }))
		})
	}
	probes.Wait()
}

// probe sends a linearizable read, which a member without a quorum does not answer.
func (t *transport) probe(ctx context.Context, conn *grpc.ClientConn, opts ...grpc.CallOption) (_ *pb.ResponseHeader, err error) {
	defer pkg.Recover(&err)
	resp, err := pb.NewKVClient(conn).Range(withAuthVia(ctx, conn), &pb.RangeRequest{Key: []byte(t.probed)}, opts...)
	return resp.GetHeader(), err
}

// dialSpare connects to all endpoints. It returns the first connection that serves
// a probe, or nil.
func (t *transport) dialSpare(ctx context.Context) (first *grpc.ClientConn) {
	ctx, cancel := context.WithTimeout(ctx, spareTimeout+t.latency.Patience(0, 2*maxSilence))
	defer cancel()
	var dials sync.WaitGroup
	var once sync.Once
	for _, endpoint := range t.client.Endpoints() {
		dials.Go(func() {
			conn, err := t.client.Dial(endpoint)
			if err != nil {
				return
			}
			won := false
			if _, err := t.probe(ctx, conn); err == nil {
				once.Do(func() { first, won = conn, true })
				cancel()
			} else if ctx.Err() == nil && endedAtServer(ctx, err) == nil {
				t.observe(err)
			}
			if !won {
				_ = conn.Close()
			}
		})
	}
	dials.Wait()
	return first
}

// reconnect replaces a connection that has failed. Until its next attempt, gRPC
// repeats the old error to requests that do not wait.
func (t *transport) reconnect(ctx context.Context) {
	if c := t.current(); c.GetState() == connectivity.TransientFailure {
		if spare := t.dialSpare(ctx); spare != nil {
			c.replaceWith(spare)
		}
	}
}
