package simulation_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm/driver"
)

var errNetwork = errors.New("simulated network failure")

// link is the backend of one manager: the network between a node and the store.
type link struct {
	node            *node
	closed, crashed atomic.Bool
	unsubscribe     atomic.Pointer[context.CancelFunc] // nil without a subscription
}

var _ interface {
	driver.Backend
	driver.Notifier
	driver.Downgrader
	driver.MultiAcquirer
} = (*link)(nil)

// response is what the store, or a broken connection, returns.
type response[T any] struct {
	value T
	err   error
}

// roundTrip sends a request, which apply executes in the store. As on a real
// network, the request travels on after its caller has given up.
func roundTrip[T any](ctx context.Context, l *link, apply func() (T, error)) (value T, err error) {
	switch {
	case l.closed.Load():
		return value, driver.ErrClosed
	case ctx.Err() != nil:
		return value, fmt.Errorf("%w: %w", driver.ErrNotApplied, ctx.Err())
	}
	responses := make(chan response[T], 1)
	l.node.sim.background.Go(func() {
		var r response[T]
		switch err := l.travel(ctx, func() { r.value, r.err = apply() }); {
		case err == nil:
			responses <- r
		case errors.Is(err, errNetwork):
			responses <- response[T]{err: err}
		}
	})
	select {
	case r := <-responses:
		return r.value, r.err
	case <-ctx.Done():
		return value, ctx.Err()
	}
}

// errSilence means that the caller receives nothing, not even an error.
var errSilence = errors.New("no response")

// travel carries one request and its response through the node's current fault.
func (l *link) travel(caller context.Context, apply func()) error {
	n := l.node
	switch {
	case n.suffers(refusedRequest):
		n.latency()
		return fmt.Errorf("%w: %w", driver.ErrNotApplied, errNetwork)
	case n.suffers(lostRequest):
		return l.drop()
	case n.suffers(slowRequest):
		n.delay()
	case n.suffers(lateRequest):
		<-caller.Done()
		n.delay()
	}
	if !l.transmit() {
		return errSilence
	}
	apply()
	switch {
	case n.suffers(lostResponse):
		return l.drop()
	case n.suffers(slowResponse):
		n.delay()
	}
	if !l.transmit() {
		return errSilence
	}
	return nil
}

// drop loses a message, with or without a connection reset.
func (l *link) drop() error {
	if l.node.latency(); l.node.rnd.oneIn(2) {
		return errSilence
	}
	return errNetwork
}

// transmit moves a message in either direction, and reports whether it arrives.
func (l *link) transmit() bool {
	l.node.latency()
	l.node.sitOut(processPause)
	return !l.crashed.Load() && !l.node.suffers(partition)
}

func (l *link) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	sim := l.node.sim
	return roundTrip(ctx, l, func() (driver.Lease, error) {
		if ctx.Err() != nil {
			sim.late.Store(req.Owner, true)
		}
		return sim.store.acquire(req)
	})
}

func (l *link) AcquireAll(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
	sent := slices.Clone(reqs)
	return roundTrip(ctx, l, func() ([]driver.Lease, error) { return l.node.sim.store.acquireAll(sent) })
}

func (l *link) Extend(ctx context.Context, batch []driver.Renewal) {
	sent := slices.Clone(batch)
	results, err := roundTrip(ctx, l, func() ([]driver.Renewal, error) {
		l.node.sim.store.extend(sent)
		return sent, nil
	})
	for i := range batch {
		batch[i].Err = err
	}
	copy(batch, results)
}

func (l *link) Release(ctx context.Context, lease driver.Lease) error {
	return l.send(ctx, l.node.sim.store.backend.Release, lease)
}

func (l *link) Downgrade(ctx context.Context, lease driver.Lease) error {
	return l.send(ctx, l.node.sim.store.backend.Downgrade, lease)
}

func (l *link) send(ctx context.Context, step func(context.Context, driver.Lease) error, lease driver.Lease) error {
	_, err := roundTrip(ctx, l, func() (struct{}, error) { return struct{}{}, step(context.Background(), lease) })
	return err
}

// Listen keeps notifications in order, so a late one delays those behind it.
func (l *link) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	n, store := l.node, l.node.sim.store
	if n.suffers(partition) {
		return errNetwork
	}
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	l.unsubscribe.Store(&cancel)
	defer l.unsubscribe.Store(nil)
	return store.backend.Listen(ctx, manager, func(e driver.Event) {
		if e.Kind != driver.EventUp {
			if n.suffers(lateNotification) {
				sleep(ctx, n.rnd.upTo(n.sim.window))
			}
			if ctx.Err() != nil || n.suffers(lostNotification) || !l.transmit() {
				return
			}
			n.sim.count(handOver)
		}
		e.Lease = store.nominal(e.Lease)
		handle(e)
	})
}

func (l *link) Properties() driver.Properties { return l.node.sim.store.properties() }

func (l *link) Close() error {
	l.closed.Store(true)
	return nil
}

// sleep reports whether ctx is still live after d.
func sleep(ctx context.Context, d time.Duration) bool {
	timer := time.NewTimer(d)
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-ctx.Done():
	}
	return ctx.Err() == nil
}
