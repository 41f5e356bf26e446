package tracker

import (
	"context"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/backend/forcedby"
)

// Wrap returns a backend that reports the holds of its callers to the sink. It has the
// capabilities of the original, for [driver.As]. Closing it closes the original.
func Wrap(original driver.Backend, sink Sink) driver.Backend {
	t := newTracker(original, sink)
	var b driver.Backend = core{layer{original, t}}
	if next, ok := driver.As[driver.Resizer](original); ok {
		b = resizer{layer{b, t}, next}
	}
	if next, ok := driver.As[driver.MultiAcquirer](original); ok {
		b = multiAcquirer{layer{b, t}, next}
	}
	if next, ok := driver.As[driver.Downgrader](original); ok {
		b = downgrader{layer{b, t}, next}
	}
	if next, ok := driver.As[driver.Forcer](original); ok {
		b = forcer{layer{b, t}, next}
	}
	if next, ok := driver.As[driver.Notifier](original); ok {
		b = notifier{layer{b, t}, next}
	}
	return b
}

// layer is one link in a chain of Unwrap methods.
type layer struct {
	driver.Backend
	tracker *tracker
}

func (l layer) Unwrap() driver.Backend { return l.Backend }

type core struct{ layer }

func (b core) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	return b.tracker.acquire(req, func() (driver.Lease, error) { return b.Backend.Acquire(ctx, req) })
}

func (b core) Extend(ctx context.Context, batch []driver.Renewal) {
	b.tracker.extend(batch, func() { b.Backend.Extend(ctx, batch) })
}

func (b core) Release(ctx context.Context, lease driver.Lease) error {
	return b.tracker.release(lease, func() error { return b.Backend.Release(ctx, lease) })
}

func (b core) ReportHold(_ context.Context, h history.Hold) error {
	b.tracker.report(h)
	return nil
}

func (b core) Close() error {
	b.tracker.stop()
	return b.Backend.Close()
}

type resizer struct {
	layer
	next driver.Resizer
}

func (b resizer) Resize(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
	return b.tracker.acquire(req, func() (driver.Lease, error) { return b.next.Resize(ctx, req, from) })
}

type multiAcquirer struct {
	layer
	next driver.MultiAcquirer
}

func (b multiAcquirer) AcquireAll(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
	sent := time.Now()
	leases, err := b.next.AcquireAll(ctx, reqs)
	if err == nil {
		b.tracker.acquiredAll(leases, sent)
	}
	return leases, err
}

type downgrader struct {
	layer
	next driver.Downgrader
}

func (b downgrader) Downgrade(ctx context.Context, lease driver.Lease) error {
	at := time.Now()
	err := b.next.Downgrade(ctx, lease)
	b.tracker.downgraded(lease, at, err)
	return err
}

type forcer struct {
	layer
	next driver.Forcer
}

func (b forcer) ForceRelease(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
	return b.tracker.force(key, forcedby.FromContext(ctx), func() ([]driver.HolderInfo, error) { return b.next.ForceRelease(ctx, key, token) })
}

type notifier struct {
	layer
	next driver.Notifier
}

func (b notifier) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	return b.next.Listen(ctx, manager, func(e driver.Event) {
		b.tracker.notified(e)
		handle(e)
	})
}
