// Package flow helps backends reduce the load of concurrent calls on their store. A
// [Batcher] combines calls for different keys into one request. [Turns] limits the
// number of concurrent calls for one key.
package flow

import (
	"runtime"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
)

const (
	// A request stops counting as in flight after stallTrips smoothed round trips, within
	// these bounds, so that one that hangs does not block other calls.
	minStall, maxStall = 20 * time.Millisecond, time.Second
	stallTrips         = 4
	// stale is the wait after which a queued call yields to newer ones. Its caller would
	// probably time out while it is in flight. In strict order, so would every caller.
	stale = 2 * time.Second
	// crowd is how long after a batch new calls are queued instead of sent alone.
	crowd = 2 * time.Millisecond
)

// Batcher groups concurrent calls into batches. A call on an idle Batcher is sent
// alone, at once. Calls made while requests are in flight are queued and then sent
// together. C is the backend's own type for a call; the Batcher knows only its key.
//
// Create a Batcher with [NewBatcher]. It is safe for concurrent use.
type Batcher[C comparable] struct {
	most, underWayMost int
	serialFrom         int // see SerializeFrom
	send               func(take func() []C)
	tasks              sync.WaitGroup

	mu       sync.Mutex
	closed   bool
	queue    []queued[C]
	keys     map[string]struct{} // of the calls in the queue
	underWay []*request
	starting bool // a goroutine has been started that will take from the queue
	holds    int
	timer    *time.Timer
	crowded  time.Time     // when calls last went together
	trip     time.Duration // the smoothed duration of a request
}

// queued is a call that waits to be sent.
type queued[C comparable] struct {
	key   string
	call  C
	since time.Time
}

// request is a request in flight.
type request struct {
	since time.Time
	calls int // of a batch, once it is taken
}

// NewBatcher returns a Batcher that groups concurrent calls and passes each group to
// send. A batch has at most maxBatch calls, all for different keys. Calls are queued
// while maxInFlight requests are in flight. A request that has taken several times
// as long as usual, at least 20ms and at most 1s, no longer counts towards that limit.
// Calls are sent in order, except that those which have waited for 2s yield to newer ones.
//
// send runs in its own goroutine. It must call take exactly once and promptly,
// because no other batch starts until then. take returns the batch, which is empty if
// all calls were withdrawn. send returns when its request has finished, and must not
// panic.
func NewBatcher[C comparable](maxBatch, maxInFlight int, send func(take func() []C)) *Batcher[C] {
	return &Batcher[C]{most: maxBatch, underWayMost: maxInFlight, send: send, keys: make(map[string]struct{})}
}

// SerializeFrom makes calls queue while a batch of at least this many calls is in
// flight, unless they fill a batch. It suits a store that has a high cost per request
// and serves one at a time. Call it before Enter.
func (b *Batcher[C]) SerializeFrom(calls int) { b.serialFrom = calls }

// Hold queues new calls, and starts no request, until release is called. A sender
// holds the Batcher while it wakes the callers of a batch. Many of them make their next
// call at once, and the first would otherwise be sent alone. A hold must be brief.
func (b *Batcher[C]) Hold() (release func()) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.holds++
	return func() {
		b.mu.Lock()
		defer b.mu.Unlock()
		b.holds--
		b.start(time.Now())
	}
}

// hasRoom reports whether another request may start. The mutex is held.
func (b *Batcher[C]) hasRoom() bool {
	if b.holds > 0 || len(b.underWay) >= b.underWayMost {
		return false
	}
	return b.serialFrom <= 0 || len(b.queue) >= b.most ||
		!slices.ContainsFunc(b.underWay, func(r *request) bool { return r.calls >= b.serialFrom })
}

// Enter submits a call for a key. If end is not nil, the caller must send the call
// itself and then call end. Otherwise the call is queued for a batch, until
// [Batcher.Withdraw] or [Batcher.Close] removes it. After Close, Enter returns
// [driver.ErrClosed].
func (b *Batcher[C]) Enter(key string, call C) (end func(), err error) {
	now := time.Now()
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.closed {
		return nil, driver.ErrClosed
	}
	b.prune(now)
	if _, waits := b.keys[key]; waits {
		// It would have to wait for the request after the next.
		return func() {}, nil
	}
	if len(b.queue) == 0 && b.hasRoom() && !b.starting && now.Sub(b.crowded) > crowd {
		r := b.begin(now)
		return func() { b.end(r) }, nil
	}
	b.queue = append(b.queue, queued[C]{key, call, now})
	b.keys[key] = struct{}{}
	b.start(now)
	return nil, nil
}

// Withdraw removes a call from the queue. It returns false if the call is no longer
// queued, in which case it may have been sent.
func (b *Batcher[C]) Withdraw(call C) bool {
	b.mu.Lock()
	defer b.mu.Unlock()
	i := slices.IndexFunc(b.queue, func(q queued[C]) bool { return q.call == call })
	if i < 0 {
		return false
	}
	delete(b.keys, b.queue[i].key)
	b.queue = slices.Delete(b.queue, i, i+1)
	return true
}

// stall returns the age at which a request is stalled. The mutex is held.
func (b *Batcher[C]) stall() time.Duration { return min(max(stallTrips*b.trip, minStall), maxStall) }

// prune stops counting stalled requests. It then doubles the time for the next ones,
// because a store that has become slow would otherwise get the whole queue before its
// first response. The mutex is held.
func (b *Batcher[C]) prune(now time.Time) {
	stall, before := b.stall(), len(b.underWay)
	b.underWay = slices.DeleteFunc(b.underWay, func(r *request) bool { return now.Sub(r.since) >= stall })
	if len(b.underWay) < before {
		b.trip = 2 * stall / stallTrips
	}
}

// begin notes a request. The mutex is held.
func (b *Batcher[C]) begin(now time.Time) *request {
	r := &request{since: now}
	b.underWay = append(b.underWay, r)
	return r
}

func (b *Batcher[C]) end(r *request) {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.underWay = slices.DeleteFunc(b.underWay, func(other *request) bool { return other == r })
	now := time.Now()
	b.trip += (min(now.Sub(r.since), maxStall) - b.trip) / 8
	b.start(now)
}

// start makes sure that what is in the queue is sent. The mutex is held.
func (b *Batcher[C]) start(now time.Time) {
	if len(b.queue) == 0 || b.starting || b.holds > 0 || b.closed {
		return
	}
	b.prune(now)
	if b.hasRoom() {
		b.starting = true
		r := b.begin(now)
		b.tasks.Go(func() { b.carry(r) })
		return
	}
	if b.timer == nil {
		b.timer = time.AfterFunc(b.underWay[0].since.Add(b.stall()).Sub(now), func() {
			b.mu.Lock()
			defer b.mu.Unlock()
			b.timer = nil
			b.start(time.Now())
		})
	}
}

// carry sends what is in the queue.
func (b *Batcher[C]) carry(r *request) {
	defer b.end(r)
	// Let those who were answered a moment ago make their next calls.
	runtime.Gosched()
	b.send(func() []C { return b.take(r) })
}

// take takes calls from the queue, for a request that is about to be sent.
func (b *Batcher[C]) take(r *request) []C {
	b.mu.Lock()
	defer b.mu.Unlock()
	now := time.Now()
	n := min(len(b.queue), b.most)
	first := 0
	for first < len(b.queue)-n && now.Sub(b.queue[first].since) >= stale {
		first++
	}
	batch := make([]C, n)
	for i, q := range b.queue[first : first+n] {
		batch[i] = q.call
		delete(b.keys, q.key)
	}
	b.queue = slices.Delete(b.queue, first, first+n)
	b.starting = false
	r.since, r.calls = now, n
	if n > 1 {
		b.crowded = now
	}
	b.start(now)
	return batch
}

// Close stops the Batcher and returns the calls that were still queued. Batches in
// flight continue; [Batcher.Wait] waits for them.
func (b *Batcher[C]) Close() []C {
	b.mu.Lock()
	defer b.mu.Unlock()
	b.closed = true
	left := make([]C, len(b.queue))
	for i, q := range b.queue {
		left[i] = q.call
	}
	b.queue = nil
	clear(b.keys)
	if b.timer != nil {
		b.timer.Stop()
	}
	return left
}

// Wait waits for all calls of send to return. Call it after Close.
func (b *Batcher[C]) Wait() { b.tasks.Wait() }
