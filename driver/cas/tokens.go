package cas

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const maxToken = 1<<53 - 1

// tokenSource lets the keys of one backend share a write of the floor.
type tokenSource struct {
	turn chan struct{} // capacity 1; holds a value during a write
	// overdue asks for the request of the current turn to be repeated; see send.
	overdue chan struct{}

	mu      sync.Mutex
	pending []*tokenRequest
}

type tokenRequest struct {
	above, count int64
	// The results are read and written during a turn.
	first int64
	at    time.Time // by the store's clock
}

// reserve returns a block of at least count tokens for the record of v. They are above
// those of all its earlier incarnations, whose blocks were reserved before it existed.
func (b *Backend) reserve(ctx context.Context, v *view, count int64, overdue <-chan struct{}) (reservation, error) {
	t, request := &b.tokens, &tokenRequest{above: v.LastToken, count: count + blockSize}
	t.mu.Lock()
	t.pending = append(t.pending, request)
	t.mu.Unlock()
	defer func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.pending = slices.DeleteFunc(t.pending, func(r *tokenRequest) bool { return r == request })
	}()
	defer t.forward(overdue)()
	select {
	case t.turn <- struct{}{}:
		defer func() { <-t.turn }()
	case <-ctx.Done():
		return reservation{}, ctx.Err()
	}
	if request.first == 0 {
		if err := b.raiseFloor(ctx); err != nil {
			return reservation{}, err
		}
	}
	life := timer{Serial: newID(), Due: request.at.Add(blockLife + b.opts.ClockResolution).UnixNano(), deadline: b.now() + blockLife}
	return reservation{v.Incarnation, request.first, block{request.first + request.count - 1, v.server, life}}, nil
}

// forward passes a key's signals on to the current turn, which may be another key's.
func (t *tokenSource) forward(overdue <-chan struct{}) (stop func()) {
	stopped := make(chan struct{})
	go func() {
		for {
			select {
			case <-overdue:
				task.Signal(t.overdue)
			case <-stopped:
				return
			}
		}
	}()
	return func() { stopped <- struct{}{} }
}

// raiseFloor serves all pending requests. It runs during a turn.
func (b *Backend) raiseFloor(ctx context.Context) error {
	rec, err := send(ctx, b, b.tokens.overdue, func(ctx context.Context) (Record, error) { return b.store.Get(ctx, FloorKey) })
	if err != nil {
		return err
	}
	now := b.wallClock(rec).UnixMicro()
	f := floor{Swept: now}
	if rec.Version != "" {
		if f, err = decodeFloor(b.name, rec); err != nil {
			return err
		}
	}
	b.tokens.mu.Lock()
	requests := slices.DeleteFunc(slices.Clone(b.tokens.pending), func(r *tokenRequest) bool { return r.first != 0 })
	b.tokens.mu.Unlock()

	firsts := make([]int64, len(requests))
	for i, r := range requests {
		firsts[i] = max(f.Last, now, r.above) + 1
		f.Last = firsts[i] + r.count - 1
	}
	if f.Last > maxToken {
		return fmt.Errorf("%w: %s: fencing tokens have reached 2^53", driver.ErrNotApplied, b.name)
	}
	lastSweep := f.Swept
	sweep := now-lastSweep >= sweepInterval.Microseconds()
	if f.header = newHeader(); sweep || now < lastSweep {
		f.Swept = now
	}
	if _, err := b.writeOrMakeRoom(ctx, b.tokens.overdue, rec.Version, Write{Key: FloorKey, Data: encode(&f), ID: f.Write}); err != nil {
		return err
	}
	for i, r := range requests {
		r.first, r.at = firsts[i], time.UnixMicro(now)
	}
	if sweep {
		b.sweeps.Go(func() { b.sweep(time.UnixMicro(lastSweep)) })
	}
	return nil
}

// wallClock returns the store's time of a response. The client's clock supplies only the
// digits that it lacks.
func (b *Backend) wallClock(rec Record) time.Time {
	if rec.Now.IsZero() {
		return time.Now()
	}
	return rec.Now.Add(min(max(time.Since(rec.Now), 0), b.opts.ClockResolution))
}
