package pglock

import (
	"context"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/serverclock"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
)

const (
	// abandonTimeout is how long a statement may outlive its caller, while responses are fast.
	// A renewal's caller waits until the lock's deadline, so this ends none that could count.
	abandonTimeout = 5 * time.Second
	// maxSlowness bounds what slow responses add to that.
	maxSlowness = 30 * time.Second
)

// request is a statement with its parameters. Only [statements] have any.
type request struct {
	sql  string
	args []string
	// acquires are the calls to which it may give a grant or a ticket. If there are any,
	// the expiry time is added as a parameter.
	acquires []acquireCall
}

// query begins a call and runs one statement.
func (b *backend) query(ctx context.Context, sql string, args ...string) ([]pgsql.Row, error) {
	if err := b.enter(ctx); err != nil {
		return nil, err
	}
	return b.exec(ctx, request{sql: sql, args: args})
}

// queryText is a [pgsql.Querier].
func (b *backend) queryText(ctx context.Context, sql string) ([]pgsql.Row, error) {
	return b.exec(ctx, request{sql: sql})
}

func (b *backend) exec(ctx context.Context, req request) ([]pgsql.Row, error) {
	return b.execVia(ctx, b.conns.get, req)
}

// execVia runs a request on a connection from get. If that had broken in the pool, and
// nothing was sent, it tries one more.
func (b *backend) execVia(ctx context.Context, get getConn, req request) ([]pgsql.Row, error) {
	for retried := false; ; retried = true {
		c, err := get(ctx)
		if err != nil {
			return nil, err
		}
		rows, err := b.execOn(ctx, c, req)
		if retried || !brokenBeforeUse(err) {
			return rows, err
		}
		for _, pool := range b.conns.pools() {
			b.conns.dropUnusable(ctx, pool)
		}
	}
}

// execOn runs a request and releases the connection. If ctx ends, the statement goes on
// for abandonTimeout. Cancelling it would close the connection, and the server could
// still run an acquire after its withdrawal.
func (b *backend) execOn(ctx context.Context, c conn, req request) ([]pgsql.Row, error) {
	finish, err := b.inFlight.begin(req.acquires)
	if err != nil {
		c.release()
		return nil, err
	}
	life := abandonTimeout + b.latency.Patience(0, maxSlowness)
	bound := b.clock.Bound()
	detached, cancel := context.WithCancel(context.WithoutCancel(ctx))
	sent := time.Now()
	var rows []pgsql.Row
	go func() {
		defer cancel()
		defer finish()
		rows, err = b.roundTrip(detached, c, req, bound, life)
	}()
	select {
	case <-detached.Done():
		return rows, err
	case <-ctx.Done():
	}
	if time.Since(sent) >= maxPingWait {
		b.conns.checkIdle()
	}
	go func() {
		defer cancel()
		select {
		case <-detached.Done():
		case <-b.tasks.Context().Done():
		// The request's expiry time counts from the latest that the server's clock may have shown.
		case <-time.After(life + bound.Spread()):
			finish() // some drivers go on reading from a dead connection
		}
	}()
	return nil, pgsql.NoResponse(ctx)
}

func (b *backend) roundTrip(
	ctx context.Context, c conn, req request, bound serverclock.Bound, life time.Duration,
) (rows []pgsql.Row, err error) {
	defer b.conns.release(c)
	defer pkg.Recover(&err)
	if len(req.acquires) > 0 {
		req.args = append(req.args, pgsql.Int(bound.Latest().Add(life).UnixMicro()))
	}
	timed := len(req.args) > 0
	if timed {
		req.args = append(req.args, bound.String())
	}
	// Preparing takes a round trip on each connection, which a slow server does not repay.
	// A renewal may be the first request to find the server slow, and has no time to spare.
	hurried := life >= abandonTimeout+time.Second || req.sql == b.st.extend
	mode := queryMode{prepare: timed && b.prepare.Load() && !hurried, explicitTx: b.explicitTx.Load()}
	mode.primaryOnly = req.sql == b.st.list // so that a client that only reads also follows the primary
	sent := time.Now()
	rows, err = c.query(ctx, mode, req.sql, req.args)
	if err == nil {
		b.latency.Observe(time.Since(sent))
	}
	if pgsql.State(err) == stateIsolation {
		b.explicitTx.Store(true)
		mode.explicitTx = true
		rows, err = c.query(ctx, mode, req.sql, req.args)
	}
	if timed && err == nil {
		b.clock.takeTime(bound, rows)
	}
	switch pgsql.State(err) {
	case pgsql.StateReadOnly:
		c.discard() // after a switchover, only a new connection reaches the new primary
		b.conns.checkIdle()
	case stateNoPrepared, statePrepared:
		b.prepare.Store(false) // something resets the sessions
	}
	return rows, b.opts.classify(err)
}

// inFlight tracks running acquire statements, so that no withdrawal overtakes one. There
// is at most one for each connection.
type inFlight struct {
	mu      sync.Mutex
	running map[chan struct{}][]acquireCall // each channel is closed when its statement ends
}

// begin registers a statement. It fails if a caller has left, because its withdrawal may
// already have passed await.
func (f *inFlight) begin(calls []acquireCall) (finish func(), err error) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, c := range calls {
		if err := c.ctx.Err(); err != nil {
			return nil, storeerr.NotApplied(err)
		}
	}
	if f.running == nil {
		f.running = make(map[chan struct{}][]acquireCall)
	}
	done := make(chan struct{})
	f.running[done] = calls
	return func() {
		f.mu.Lock()
		defer f.mu.Unlock()
		if _, ok := f.running[done]; ok {
			delete(f.running, done)
			close(done)
		}
	}, nil
}

// await waits for the statements that may give the lease's owner its key.
func (f *inFlight) await(ctx context.Context, lease driver.Lease) error {
	var earlier []chan struct{}
	f.mu.Lock()
	for done, calls := range f.running {
		if slices.ContainsFunc(calls, func(c acquireCall) bool { return c.Owner == lease.Owner && c.Key == lease.Key }) {
			earlier = append(earlier, done)
		}
	}
	f.mu.Unlock()
	for _, done := range earlier {
		select {
		case <-done:
		case <-ctx.Done():
			return pgsql.NotSent("the response to an earlier request", ctx.Err())
		}
	}
	return nil
}
