package dlm

import (
	"context"
	"sync"
	"time"
)

// storeCalls lists the contexts of the store calls in flight, oldest first. All have the
// same timeout, so one timer serves them. With context.WithTimeout for each call, a Redis
// lock took a tenth longer.
type storeCalls struct {
	timeout time.Duration

	mu          sync.Mutex
	first, last *storeCall
	timer       *time.Timer // nil before the first call
	set         bool        // the timer will fire no later than the first call's deadline
	closed      bool
}

// storeCall is the context of one store call. It ends with the caller's context, at its
// deadline, or when the manager closes.
//
// It hides the cause of the caller's cancellation. Clients such as net/http return that
// cause as their error. A cause that matches ErrInvalid, for example from a sibling in an
// errgroup, would then report an applied request as one without effect.
type storeCall struct {
	ctx        context.Context // the caller's
	forget     func() bool     // unregisters from the caller's context; can be nil
	deadline   time.Time
	next, prev *storeCall // guarded by storeCalls.mu

	mu    sync.Mutex
	err   error
	done  chan struct{}        // created on first use
	after map[*func()]struct{} // called when the context ends
}

// begin returns the context of a new call. finish must follow.
func (s *storeCalls) begin(ctx context.Context) *storeCall {
	c := newStoreCall(ctx, s.timeout)
	s.add(c)
	return c
}

// newStoreCall returns a context that ends with ctx. Ending it after the timeout is up
// to the caller.
func newStoreCall(ctx context.Context, timeout time.Duration) *storeCall {
	c := &storeCall{ctx: ctx, deadline: time.Now().Add(timeout)}
	if ctx.Done() != nil {
		if ctx.Err() != nil {
			c.callerEnded()
		}
		c.forget = context.AfterFunc(ctx, c.callerEnded)
	}
	return c
}

func (c *storeCall) callerEnded() { c.end(c.ctx.Err()) }

func (s *storeCalls) finish(c *storeCall) {
	if c.forget != nil {
		c.forget()
	}
	s.mu.Lock()
	s.remove(c)
	s.mu.Unlock()
	c.end(context.Canceled)
}

func (s *storeCalls) add(c *storeCall) {
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.closed {
		c.end(context.Canceled)
		return
	}
	if c.prev = s.last; c.prev != nil {
		c.prev.next = c
	} else {
		s.first = c
	}
	s.last = c
	switch {
	case s.set:
	case s.timer == nil:
		s.timer = time.AfterFunc(s.timeout, s.expire)
	default:
		s.timer.Reset(s.timeout)
	}
	s.set = true
}

// remove unlinks a call if it is in the list. The mutex is held.
func (s *storeCalls) remove(c *storeCall) {
	if c.prev == nil && c != s.first {
		return
	}
	if c.prev != nil {
		c.prev.next = c.next
	} else {
		s.first = c.next
	}
	if c.next != nil {
		c.next.prev = c.prev
	} else {
		s.last = c.prev
	}
	c.next, c.prev = nil, nil
}

// expire ends the calls whose deadline has passed.
func (s *storeCalls) expire() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.set = false
	for s.first != nil {
		if left := time.Until(s.first.deadline); left > 0 {
			s.timer.Reset(left)
			s.set = true
			return
		}
		s.first.end(context.DeadlineExceeded)
		s.remove(s.first)
	}
}

// close ends all calls, and those that begin later.
func (s *storeCalls) close() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.closed = true
	if s.timer != nil {
		s.timer.Stop()
	}
	for c := s.first; c != nil; c = c.next {
		c.end(context.Canceled)
	}
}

// end ends the context, unless it has ended.
func (c *storeCall) end(err error) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		return
	}
	c.err = err
	if c.done != nil {
		close(c.done)
	}
	for f := range c.after {
		go (*f)()
	}
	c.after = nil
}

// Deadline implements [context.Context].
func (c *storeCall) Deadline() (time.Time, bool) {
	if d, ok := c.ctx.Deadline(); ok && d.Before(c.deadline) {
		return d, true
	}
	return c.deadline, true
}

// Done implements [context.Context].
func (c *storeCall) Done() <-chan struct{} {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.done == nil {
		c.done = make(chan struct{})
		if c.err != nil {
			close(c.done)
		}
	}
	return c.done
}

// Err implements [context.Context].
func (c *storeCall) Err() error {
	c.mu.Lock()
	defer c.mu.Unlock()
	return c.err
}

// Value implements [context.Context]. WithoutCancel hides the cause from context.Cause.
func (c *storeCall) Value(key any) any { return context.WithoutCancel(c.ctx).Value(key) }

// AfterFunc saves package context from starting a goroutine for each child context.
func (c *storeCall) AfterFunc(f func()) (stop func() bool) {
	c.mu.Lock()
	defer c.mu.Unlock()
	if c.err != nil {
		go f()
		return func() bool { return false }
	}
	if c.after == nil {
		c.after = make(map[*func()]struct{})
	}
	c.after[&f] = struct{}{}
	return func() bool {
		c.mu.Lock()
		defer c.mu.Unlock()
		_, waits := c.after[&f]
		delete(c.after, &f)
		return waits
	}
}
