package server

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"math/rand/v2"
	"net"
	"sync"
	"time"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

const (
	retryPause = 100 * time.Millisecond
	// headPoll is the longest pause of the first waiter, which detects a dead holder.
	headPoll = time.Second
)

// acquisition waits for a key on behalf of a LockService caller. It does not use
// a dlm.Manager, which would own the lock and release it on shutdown.
type acquisition struct {
	*Server
	req    driver.Request
	giveUp time.Time

	attempted time.Time // start of the latest store call
	stored    bool      // the store may have a ticket or a grant
}

// run serves a request without an id. It returns a lease, or withdraws the request.
// That is safe even after a grant, as the caller has not learned of it.
func (a *acquisition) run(ctx context.Context) (driver.Lease, error) {
	acquire := a.attempt
	if a.req.Enqueue {
		acquire = a.wait
	}
	lease, err := acquire(ctx)
	if err = cmp.Or(err, ctx.Err()); err == nil || !a.stored {
		return lease, err
	}
	if failure := a.withdraw(ctx, driver.Lease{Key: a.req.Key, Owner: a.req.Owner, TTL: a.req.TTL, Mode: a.req.Mode}); failure != nil {
		return driver.Lease{}, fmt.Errorf("%s; the request could not be withdrawn yet: %s", err.Error(), failure.Error())
	}
	return driver.Lease{}, err
}

// attempt ignores cancellation once it has started, so that a withdrawal cannot overtake it.
func (a *acquisition) attempt(ctx context.Context) (driver.Lease, error) {
	if ctx.Err() != nil {
		return driver.Lease{}, apiconv.NotApplied(context.Cause(ctx))
	}
	ctx, cancel := detach(ctx)
	defer cancel()
	a.attempted = time.Now()
	lease, err := a.store.acquire(ctx, a.req, 0)
	held, isHeld := errors.AsType[*driver.HeldError](err)
	if isHeld {
		held.Key = a.req.Key
	}
	a.stored = a.stored || err == nil || storeerr.InDoubt(err) || isHeld && a.req.Enqueue
	return lease, err
}

// wait keeps the ticket alive for as long as the connection is. It tolerates store
// failures for one liveness window.
func (a *acquisition) wait(ctx context.Context) (driver.Lease, error) {
	window, responded := a.store.props.LivenessWindow, time.Now()
	probe := sync.OnceFunc(func() { probeCaller(exchangeOf(ctx).conn, window) })
	return a.repeat(ctx, func(err error) bool {
		probe()
		if errors.Is(err, driver.ErrHeld) {
			responded = time.Now()
			return true
		}
		return apiconv.ReasonOf(err) == dlmv1.Reason_REASON_UNAVAILABLE && time.Since(responded) <= window
	})
}

// probeCaller makes TCP close the connection of a caller that has been unreachable for
// about the window. With Go's defaults, that takes 150 s.
func probeCaller(conn net.Conn, window time.Duration) {
	if secured, ok := conn.(*tls.Conn); ok {
		conn = secured.NetConn()
	}
	if gated, ok := conn.(*gatedConn); ok {
		conn = gated.Conn
	}
	if tcp, ok := conn.(*net.TCPConn); ok {
		window = min(window, time.Minute)
		// This fails only on a closed connection.
		_ = tcp.SetKeepAliveConfig(net.KeepAliveConfig{Enable: true, Idle: window / 2, Interval: window / 10, Count: 5})
	}
}

// repeat attempts the request after each event, which confirms a hand-over, and
// polls. It stops when the wait is over, or again rejects the error of an attempt.
func (a *acquisition) repeat(ctx context.Context, again func(error) bool) (driver.Lease, error) {
	ctx, cancel := a.interruptible(ctx)
	defer cancel()
	sub, unsubscribe := a.hub.subscribe(access.FromContext(ctx).Bind(a.req.Manager))
	defer unsubscribe()
	for {
		a.hub.take(sub)
		lease, err := a.attempt(ctx)
		if err == nil || !again(err) || !time.Now().Before(a.giveUp) {
			return lease, err
		}
		pause := retryPause
		if held, ok := errors.AsType[*driver.HeldError](err); ok {
			pause = a.pollPause(held)
		}
		select {
		case <-ctx.Done():
			return driver.Lease{}, context.Cause(ctx)
		case <-sub.ready:
		case <-time.After(min(pause, time.Until(a.giveUp))):
		}
	}
}

func (a *acquisition) pollPause(held *driver.HeldError) time.Duration {
	interval := headPoll
	if !a.hub.isUp() {
		interval = cmp.Or(a.store.props.PollInterval, headPoll)
	}
	pause := min(a.store.props.LivenessWindow/4, interval*time.Duration(max(held.Position, 1)))
	pause -= rand.N(pause/4 + 1)
	if held.Position <= 1 && held.Remaining > 0 {
		pause = min(pause, held.Remaining)
	}
	return pause + time.Millisecond
}
