package locktest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/memlock"
)

var (
	errDropped     = errors.New("locktest: the response was dropped")
	errInterrupted = errors.New("locktest: Lose interrupted the request")
)

type fault struct {
	delay        time.Duration
	err          error
	dropResponse bool
}

// backend applies faults to the calls of a memory backend.
type backend struct {
	*memlock.Backend

	mu      sync.Mutex
	faults  map[Op]*fault
	revoked map[string]bool // by owner
	changed chan struct{}   // closed and replaced at each change
}

func newBackend(store *memlock.Backend) *backend {
	return &backend{
		Backend: store,
		faults:  map[Op]*fault{Acquire: {}, Extend: {}, Release: {}},
		revoked: make(map[string]bool),
		changed: make(chan struct{}),
	}
}

func (b *backend) change(ops Op, edit func(*fault)) {
	b.mu.Lock()
	defer b.mu.Unlock()
	for op, f := range b.faults {
		if ops&op != 0 {
			edit(f)
		}
	}
	b.wakeDelayed()
}

// revoke makes an owner's renewals report a loss.
func (b *backend) revoke(owner string) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.revoked[owner] = true
	b.wakeDelayed()
}

func (b *backend) wakeDelayed() {
	close(b.changed)
	b.changed = make(chan struct{})
}

func (b *backend) isRevoked(owner string) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	return b.revoked[owner]
}

func (b *backend) current(op Op) (f fault, changed <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	return *b.faults[op], b.changed
}

// delay waits out an operation's delay and returns its fault. Revoking one of
// the owners ends the wait, because Lose has to wait for their requests.
func (b *backend) delay(ctx context.Context, op Op, owners []string) fault {
	for start := time.Now(); ; {
		f, changed := b.current(op)
		left := f.delay - time.Since(start)
		if left <= 0 {
			return f
		}
		if slices.ContainsFunc(owners, b.isRevoked) {
			return fault{err: errInterrupted}
		}
		select {
		case <-time.After(left):
		case <-changed:
		case <-ctx.Done():
			return fault{err: ctx.Err()}
		}
	}
}

func (b *backend) inject(ctx context.Context, op Op, request func() error, owners ...string) error {
	f := b.delay(ctx, op, owners)
	if f.err != nil {
		return fmt.Errorf("%w: %w", driver.ErrNotApplied, f.err)
	}
	return f.respond(request())
}

func (f fault) respond(err error) error {
	if f.dropResponse {
		return errDropped
	}
	return err
}

func (b *backend) Acquire(ctx context.Context, req driver.Request) (lease driver.Lease, err error) {
	err = b.inject(ctx, Acquire, func() (err error) {
		lease, err = b.Backend.Acquire(ctx, req)
		return err
	})
	return lease, err
}

func (b *backend) AcquireAll(ctx context.Context, reqs []driver.Request) (leases []driver.Lease, err error) {
	err = b.inject(ctx, Acquire, func() (err error) {
		leases, err = b.Backend.AcquireAll(ctx, reqs)
		return err
	})
	return leases, err
}

func (b *backend) Resize(ctx context.Context, req driver.Request, from int) (lease driver.Lease, err error) {
	err = b.inject(ctx, Acquire, func() (err error) {
		lease, err = b.Backend.Resize(ctx, req, from)
		return err
	})
	return lease, err
}

func (b *backend) Downgrade(ctx context.Context, lease driver.Lease) error {
	return b.inject(ctx, Acquire, func() error { return b.Backend.Downgrade(ctx, lease) }, lease.Owner)
}

func (b *backend) Release(ctx context.Context, lease driver.Lease) error {
	if lease.Token == 0 {
		// An acquisition's outcome is unknown only if its withdrawal gets no response either.
		f, _ := b.current(Acquire)
		return f.respond(b.Backend.Release(ctx, lease))
	}
	return b.inject(ctx, Release, func() error { return b.Backend.Release(ctx, lease) })
}

func (b *backend) Extend(ctx context.Context, batch []driver.Renewal) {
	owners := make([]string, len(batch))
	for i, r := range batch {
		owners[i] = r.Lease.Owner
	}
	err := b.inject(ctx, Extend, func() error {
		b.Backend.Extend(ctx, batch)
		return nil
	}, owners...)
	for i, r := range batch {
		if b.isRevoked(r.Lease.Owner) {
			batch[i].Err = storeerr.Lost(r.Lease, driver.ReasonGone)
		} else if err != nil {
			batch[i].Err = err
		}
	}
}
