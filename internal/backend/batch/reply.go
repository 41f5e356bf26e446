package batch

import "github.com/go-dlm/dlm/driver/flow"

// Reply passes the end of a call from its sender to its caller.
type Reply struct{ ready, left chan struct{} }

// NewReply returns the reply for one call.
func NewReply() Reply { return Reply{make(chan struct{}), make(chan struct{})} }

// Ready is closed once the call has its result.
func (r Reply) Ready() <-chan struct{} { return r.ready }

// Leave reports that the caller has stopped waiting, with or without the result.
// The caller must call it exactly once, before it blocks on anything else.
func (r Reply) Leave() { close(r.left) }

// Send wakes the caller. A batch uses [Deliver] instead.
func (r Reply) Send() { close(r.ready) }

// Deliver wakes the callers of a batch, and holds the queue until all have resumed.
// Those that make their next call at once thus share the next batch. No timer is
// involved: it waits only for goroutines that can run.
func Deliver[C comparable](queue *flow.Batcher[C], calls []C, reply func(C) Reply) {
	if len(calls) == 1 {
		reply(calls[0]).Send()
		return
	}
	defer queue.Hold()()
	for _, c := range calls {
		reply(c).Send()
	}
	for _, c := range calls {
		<-reply(c).left
	}
}
