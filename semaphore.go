package dlm

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/internal/pace"
)

// Semaphore is a fixed number of permits shared between processes. A permit is an
// ordinary [Lock], with its own lease and a larger token than all earlier permits.
// A dead holder's permit becomes free within one TTL. A Semaphore has no state,
// needs no closing, and is safe for concurrent use.
//
// Concurrent users must pass the same capacity, or they get a [*LimitError];
// [Semaphore.Resize] changes it. The name is the permits' key, and a plain lock on
// that key counts as capacity 1. On stores with FairQueue in their Properties,
// permits are granted in order of arrival.
//
// Each acquisition takes one permit, except that an owner (see [WithOwner]) that
// already holds one gets a nested lock on the same permit. There are no weighted
// permits. Callers that each take several permits in turn can deadlock.
type Semaphore struct {
	m        OptionsManager
	name     string
	capacity int
}

// NewDistributedSemaphore returns the semaphore with this name and a capacity from 1
// to 2^30. It does not contact the store. The error matches [errors.ErrUnsupported]
// if the store has no semaphores, even for capacity 1, and [ErrInvalid] for an
// invalid argument.
func NewDistributedSemaphore(m OptionsManager, name string, capacity int) (*Semaphore, error) {
	if m == nil {
		return nil, invalidf("manager is nil")
	}
	if err := checkKeyAs("semaphore name", name); err != nil {
		return nil, err
	}
	if capacity < 1 || capacity > maxLimit {
		return nil, invalidf("semaphore capacity is %d, must be between 1 and %d", capacity, maxLimit)
	}
	if p := m.Properties(); !p.Permits {
		return nil, unsupported("%s has no semaphores", p.Name)
	}
	return &Semaphore{m: m, name: name, capacity: capacity}, nil
}

// Name returns the semaphore's name, which is the key of its permits.
func (s *Semaphore) Name() string { return s.name }

// Capacity returns the capacity that s was created with.
func (s *Semaphore) Capacity() int { return s.capacity }

// Acquire acquires a permit, waiting until ctx ends. The TTL and the errors are those
// of [Manager.AcquireLock]. If the semaphore is in use with another capacity, the
// error is a [*LimitError].
func (s *Semaphore) Acquire(ctx context.Context, ttl time.Duration) (*Lock, error) {
	return s.m.Acquire(ctx, s.name, ttl, &AcquireOptions{Limit: s.capacity})
}

// TryAcquire is like Acquire but does not wait. If no permit is free or others are
// waiting, the error matches [ErrHeld].
func (s *Semaphore) TryAcquire(ctx context.Context, ttl time.Duration) (*Lock, error) {
	return s.m.Acquire(ctx, s.name, ttl, &AcquireOptions{Limit: s.capacity, NoWait: true})
}

// Resize polls at intervals between these while another capacity is in use.
const (
	firstResizePause   = 10 * time.Millisecond
	longestResizePause = time.Second
)

// Resize is like Acquire, but replaces the capacity in use with that of s. From then
// on, as long as the semaphore is in use, new callers with the old capacity get a
// [*LimitError]. To roll out a change, have the new processes start with Resize
// while the old ones finish.
//
// On stores with Resize in their Properties, the capacity changes at once and the
// call then waits in the queue. Current holders and waiters are kept. A higher
// capacity admits waiters immediately; a lower one admits nobody until enough holders
// have left. The last of several resizes wins. The change stays even if ctx ends.
//
// On other stores, and whenever either capacity is 1, Resize polls about once a
// second until the semaphore is idle. It has no place in the queue, so a busy
// semaphore can starve it. If ctx ends first, the error matches the context's error
// and wraps a [*LimitError] with the capacity in use.
//
// An owner (see [WithOwner]) that holds a permit with the old capacity waits for
// itself. To reduce the capacity temporarily, acquire permits and keep them.
func (s *Semaphore) Resize(ctx context.Context, ttl time.Duration) (*Lock, error) {
	var mismatch error
	backoff := pace.Backoff{First: firstResizePause, Max: longestResizePause}
	for failures := 1; ; failures++ {
		l, err := s.m.Acquire(ctx, s.name, ttl, &AcquireOptions{Limit: s.capacity, Resize: true})
		if _, ok := errors.AsType[*LimitError](err); !ok {
			if mismatch != nil && ctx.Err() != nil && errors.Is(err, ctx.Err()) {
				err = fmt.Errorf("%w; %w", err, mismatch)
			}
			return l, err
		}
		mismatch = err
		sleep(ctx, ctx, backoff.Delay(failures))
		if ctx.Err() != nil {
			return nil, fmt.Errorf("%w; %w", ctxErr(ctx), err)
		}
	}
}

// SemaphoreUsage is a snapshot of a semaphore.
type SemaphoreUsage struct {
	// Capacity is the capacity in use, or that of the [Semaphore] if it is idle.
	Capacity int
	// Held is the number of held permits, and Waiting the number of waiters.
	Held, Waiting int
}

// Usage counts the semaphore's holders and waiters in all processes. The result can
// be stale at once, so use it only for monitoring. If the store does not support
// inspection, the error matches [errors.ErrUnsupported].
func (s *Semaphore) Usage(ctx context.Context) (SemaphoreUsage, error) {
	info, err := s.m.GetLock(ctx, s.name)
	if err != nil {
		return SemaphoreUsage{}, err
	}
	u := SemaphoreUsage{Capacity: info.Limit, Held: len(info.Holders), Waiting: len(info.Waiters)}
	if u.Capacity == 0 {
		u.Capacity = s.capacity
	}
	return u, nil
}
