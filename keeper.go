package dlm

import (
	"container/heap"
	"context"
	"time"

	"github.com/go-dlm/dlm/internal/lease"
)

const (
	// suspendTick is the longest that the keeper sleeps while it has grants. Go's
	// timers stop while the machine is suspended, so it must read the clock itself.
	suspendTick = 250 * time.Millisecond
	// maxExpiries is how many grants the keeper expires before it yields Manager.mu.
	maxExpiries = 1000
)

// keeper is a manager's timer: one goroutine that expires grants at their deadlines and
// passes those that are due for renewal to the renewer. It never calls the store, so a
// slow store cannot delay the signal of a loss. Manager.mu guards its state.
type keeper struct {
	m      *Manager
	timers timerHeap
	wakeup chan struct{} // capacity 1
	wakeAt instant       // when the goroutine wakes by itself
	idle   bool          // a tick found no grant, and none has been added since
}

// run is the keeper's goroutine.
func (k *keeper) run(ctx context.Context) {
	timer := time.NewTimer(time.Hour)
	defer timer.Stop()
	for {
		k.m.mu.Lock()
		delay := k.tick()
		k.wakeAt = k.m.clock.now() + delay
		if delay > suspendTick {
			k.wakeAt = lease.Never // a suspend can delay this timer, so every new grant must wake it
		}
		k.m.mu.Unlock()
		timer.Reset(delay)
		select {
		case <-ctx.Done():
			return
		case <-k.wakeup:
		case <-timer.C:
		}
	}
}

// tick handles the grants that are due, and returns how long to sleep.
func (k *keeper) tick() time.Duration {
	now := k.m.clock.now()
	batching := false
	for expiries := 0; len(k.timers) > 0 && expiries < maxExpiries; {
		g := k.timers[0]
		if g.expire(now); !g.state.Held() {
			expiries++
			continue
		}
		due := g.state.RenewAt() <= now || batching && g.state.JoinsBatch(now)
		if g.request.busy || !due {
			break
		}
		batching = true
		k.m.renewer.enqueue(g)
		k.schedule(g)
	}
	k.m.renewer.dispatch(now)
	switch {
	case len(k.timers) > 0:
		return min(max(k.timers[0].timer.due-now, 0), suspendTick)
	case k.idle:
		return time.Hour
	}
	// Short-lived locks tend to follow each other. One more tick saves the next one
	// from having to wake the goroutine.
	k.idle = true
	return suspendTick
}

// wake makes the goroutine tick now.
func (k *keeper) wake() {
	select {
	case k.wakeup <- struct{}{}:
	default:
	}
}

// add starts to watch a grant.
func (k *keeper) add(g *grant) {
	k.idle = false
	g.timer.due = g.nextEvent()
	heap.Push(&k.timers, g)
	// A wakeAt in the past means that a suspend has delayed the timer.
	if g.timer.due < k.wakeAt || k.wakeAt <= k.m.clock.now() {
		k.wake()
	}
}

// schedule updates the timer of a grant, if it is still held. If the timer may have
// become earlier, the caller must also wake the keeper.
func (k *keeper) schedule(g *grant) {
	if g.state.Held() {
		g.timer.due = g.nextEvent()
		heap.Fix(&k.timers, g.timer.index)
	}
}

// remove stops watching a grant that has ended, and cancels its queued and overdue renewals.
func (k *keeper) remove(g *grant) {
	heap.Remove(&k.timers, g.timer.index)
	g.dequeue()
	g.forgetLate()
}

// nextEvent returns when the keeper must next handle the grant.
func (g *grant) nextEvent() instant {
	if g.request.busy {
		return g.state.Deadline()
	}
	return min(g.state.Deadline(), g.state.RenewAt())
}

// timerEntry is a held grant's place in the keeper's heap.
type timerEntry struct {
	due   instant
	index int
}

// timerHeap orders grants by due time. It implements [heap.Interface].
type timerHeap []*grant

func (h timerHeap) Len() int           { return len(h) }
func (h timerHeap) Less(i, j int) bool { return h[i].timer.due < h[j].timer.due }
func (h timerHeap) Swap(i, j int) {
	h[i], h[j] = h[j], h[i]
	h[i].timer.index, h[j].timer.index = i, j
}

func (h *timerHeap) Push(x any) {
	g := x.(*grant)
	g.timer.index = len(*h)
	*h = append(*h, g)
}

func (h *timerHeap) Pop() any {
	last := len(*h) - 1
	g := (*h)[last]
	(*h)[last] = nil
	*h = (*h)[:last]
	return g
}
