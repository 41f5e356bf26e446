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
	turn chan struct{} // a mutex for reading and raising the floor; holding it is a turn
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
	read  floorReading
}

// floorReading is what a request has learned from the floor, although it may lose the race
// to write it. Tokens need not differ between keys. So once other clients have raised the
// floor far enough, the request takes the tokens below it without a write. A crowd then
// needs a few writes in all, instead of one after the other for each client.
type floorReading struct {
	// The record that existed before the floor was read.
	incarnation, server string
	// above is at least the floor and the store's clock, and so at least every token of an
	// earlier incarnation. It is 0 if the floor has not been read.
	above int64
	at    time.Time     // by the store's clock
	seen  time.Duration // by the backend's
}

// takeBelow gives r the highest tokens that the floor covers, if all are above its reading.
func (r *tokenRequest) takeBelow(f floor) bool {
	if r.read.above == 0 || f.Last-r.count < max(r.read.above, r.above) {
		return false
	}
	r.first, r.at = f.Last-r.count+1, r.read.at
	return true
}

// reserve returns a block of at least count tokens for the record of v. They are above
// those of all its earlier incarnations, whose blocks were reserved before it existed.
// read carries a reading from a call that has lost a race to its retry.
func (b *Backend) reserve(ctx context.Context, v *view, count int64, read *floorReading, overdue <-chan struct{}) (reservation, error) {
	t, request := &b.tokens, &tokenRequest{above: v.LastToken, count: count + blockSize, read: *read}
	*read = floorReading{}
	// Discard an old reading: the store may have been restored from a backup since.
	if r := request.read; r.incarnation != v.Incarnation || r.server != v.server || b.now()-r.seen > lingerTime {
		request.read = floorReading{incarnation: v.Incarnation, server: v.server}
	}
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
		err := b.raiseFloor(ctx)
		if request.first == 0 {
			*read = request.read
			return reservation{}, err
		}
	}
	life := timer{Serial: newID(), Due: request.at.Add(blockLife + b.opts.ClockResolution).UnixNano(), deadline: b.now() + blockLife}
	return reservation{v.Incarnation, request.first, block{request.first + request.count - 1, v.server, life}}, nil
}

// forward has the floor's request repeated when a key that waits for it is overdue. The
// request may have been sent by another key's writer.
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

// unserved returns the pending requests that have no tokens yet. It runs during a turn.
func (t *tokenSource) unserved() []*tokenRequest {
	t.mu.Lock()
	defer t.mu.Unlock()
	return slices.DeleteFunc(slices.Clone(t.pending), func(r *tokenRequest) bool { return r.first != 0 })
}

// raiseFloor serves all pending requests, or returns an error. It runs during a turn.
func (b *Backend) raiseFloor(ctx context.Context) error {
	// A reading is valid only for a key whose record existed before the read was sent.
	// Requests that arrive during the read can therefore be served only by the write.
	earlier := b.tokens.unserved()
	rec, err := send(ctx, b, repeater{overdue: b.tokens.overdue}, func(ctx context.Context) (Record, error) { return b.store.Get(ctx, FloorKey) })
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
	for _, r := range earlier {
		if r.read.above == 0 {
			r.read.above, r.read.at, r.read.seen = max(f.Last, now), time.UnixMicro(now), b.now()
		}
	}
	requests := slices.DeleteFunc(b.tokens.unserved(), func(r *tokenRequest) bool { return r.takeBelow(f) })
	if len(requests) == 0 {
		return nil
	}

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
	if _, err := b.writeOrMakeRoom(ctx, repeater{overdue: b.tokens.overdue}, rec.Version, Write{Key: FloorKey, Data: encode(&f), ID: f.Write}); err != nil {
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
