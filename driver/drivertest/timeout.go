package drivertest

import "context"

// manualTimeout returns a context that reports [context.DeadlineExceeded] once
// expire is called or parent ends. A case uses it to time a call out at a known
// point, however long the store takes to get there.
func manualTimeout(parent context.Context) (_ context.Context, expire context.CancelFunc) {
	trigger, expire := context.WithCancel(parent)
	return timeoutContext{context.WithoutCancel(parent), trigger}, expire
}

type timeoutContext struct {
	context.Context
	trigger context.Context
}

func (c timeoutContext) Done() <-chan struct{} { return c.trigger.Done() }

func (c timeoutContext) Err() error {
	if c.trigger.Err() != nil {
		return context.DeadlineExceeded
	}
	return nil
}
