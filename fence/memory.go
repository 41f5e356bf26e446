package fence

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"time"
)

// ErrFull reports that a [Memory] guard has reached MaxResources. Nothing was
// written.
var ErrFull = errors.New("dlm: too many fenced resources")

// MemoryOptions are options of [NewMemory].
type MemoryOptions struct {
	// MaxResources limits the number of resources. Further ones fail with
	// [ErrFull], because evicting a record would admit stale holders again.
	// Defaults to no limit.
	MaxResources int
	// MaxWait limits how long a call waits for others. It then fails with
	// [ErrBlocked]. Defaults to 30s; a negative value means no limit.
	MaxWait time.Duration
	// Grace is how long a call waits for a function with a lower token, before it
	// cancels that function's context. Defaults to 5s; a negative value means never.
	Grace time.Duration
}

// Memory guards data that is held in this process. It is safe for concurrent use.
//
// Its records end with the process. If the data is persistent or other processes
// write to it, check tokens where the data is stored instead. A record takes about
// 200 bytes plus the name, and stays until [Memory.Forget].
type Memory struct {
	most           int
	maxWait, grace time.Duration

	mu        sync.Mutex
	resources map[string]*memoryResource
}

// memoryResource is a resource whose token was asked about.
type memoryResource struct {
	// turn holds a value while a function runs; a channel, since a mutex could
	// not be given up when a context ends.
	turn chan struct{}

	// The rest is guarded by Memory.mu.
	highest int64
	users   int // calls that wait or run
	// cancel ends the context of the latest function, whose token is highest.
	cancel context.CancelCauseFunc
}

var _ Guard = (*Memory)(nil)

// NewMemory returns an empty guard. Nil options mean the defaults. The error
// matches [dlm.ErrInvalid] if MaxResources is negative.
func NewMemory(opts *MemoryOptions) (*Memory, error) {
	if opts == nil {
		opts = &MemoryOptions{}
	}
	g := &Memory{
		most: opts.MaxResources, maxWait: opts.MaxWait, grace: cmp.Or(opts.Grace, defaultGrace),
		resources: make(map[string]*memoryResource),
	}
	if g.most < 0 {
		return nil, invalidf("MaxResources is %d, must not be negative", g.most)
	}
	return g, nil
}

// Do implements [Guard]. It runs one function at a time per resource, even for
// the same token. A higher token waits for a running function, whose write could
// otherwise land last, so fn should return when its context ends. That context
// ends when fn returns, or with a [*StaleError] as its cause when a higher token has
// waited for [MemoryOptions.Grace]. A token that is already stale is rejected
// without waiting.
//
// fn must not call Do for the same resource; that blocks until MaxWait has passed.
// If fn panics, the resource is unlocked and the panic continues.
//
// The error can also match [ErrFull].
func (g *Memory) Do(ctx context.Context, resource string, token int64, fn func(ctx context.Context) error) error {
	if err := Validate(resource, token); err != nil {
		return err
	}
	switch {
	case ctx == nil:
		return invalidf("context is nil")
	case fn == nil:
		return invalidf("function is nil")
	case ctx.Err() != nil:
		return context.Cause(ctx)
	}
	r, err := g.enter(resource, token)
	if err != nil {
		return err
	}
	defer g.leave(resource, r)
	if err := g.takeTurn(ctx, resource, r, token); err != nil {
		return err
	}
	defer func() { <-r.turn }()
	if ctx.Err() != nil { // both came at the same time
		return context.Cause(ctx)
	}
	ctx, cancel := context.WithCancelCause(ctx)
	defer cancel(nil)
	if err := g.admit(resource, r, token, cancel); err != nil {
		return err
	}
	return fn(ctx)
}

// takeTurn waits until no function runs for the resource.
func (g *Memory) takeTurn(ctx context.Context, resource string, r *memoryResource, token int64) error {
	select {
	case r.turn <- struct{}{}:
		return nil
	default:
	}
	ctx, cancel := limitWait(ctx, resource, g.maxWait)
	defer cancel()
	for {
		var graceOver <-chan time.Time
		if g.grace > 0 {
			graceOver = time.After(g.grace)
		}
		select {
		case r.turn <- struct{}{}:
			return nil
		case <-graceOver:
			g.cancelStale(resource, r, token)
		case <-ctx.Done():
			return context.Cause(ctx)
		}
	}
}

// cancelStale cancels the running function if its token is lower.
func (g *Memory) cancelStale(resource string, r *memoryResource, token int64) {
	g.mu.Lock()
	defer g.mu.Unlock()
	if r.cancel != nil && r.highest < token {
		r.cancel(&StaleError{Resource: resource, Token: r.highest, Highest: token})
	}
}

// enter finds or makes a resource, and refuses early what would be refused in
// the end.
func (g *Memory) enter(resource string, token int64) (*memoryResource, error) {
	g.mu.Lock()
	defer g.mu.Unlock()
	r := g.resources[resource]
	if r == nil {
		if g.most > 0 && len(g.resources) >= g.most {
			return nil, ErrFull
		}
		r = &memoryResource{turn: make(chan struct{}, 1)}
		g.resources[resource] = r
	}
	if token < r.highest {
		return nil, &StaleError{Resource: resource, Token: token, Highest: r.highest}
	}
	r.users++
	return r, nil
}

// admit checks the token of whoever has the turn.
func (g *Memory) admit(resource string, r *memoryResource, token int64, cancel context.CancelCauseFunc) error {
	g.mu.Lock()
	defer g.mu.Unlock()
	if token < r.highest {
		return &StaleError{Resource: resource, Token: token, Highest: r.highest}
	}
	r.highest = token
	r.cancel = cancel
	return nil
}

func (g *Memory) leave(resource string, r *memoryResource) {
	g.mu.Lock()
	defer g.mu.Unlock()
	r.users--
	if r.users == 0 {
		r.cancel = nil // a record must not keep the context alive
	}
	if r.users == 0 && r.highest == 0 {
		delete(g.resources, resource) // nobody got in
	}
}

// Highest returns the highest accepted token of a resource, or 0. The result can
// be outdated at once, so use it only for diagnostics.
func (g *Memory) Highest(resource string) int64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	if r := g.resources[resource]; r != nil {
		return r.highest
	}
	return 0
}

// Forget deletes a resource's record and reports whether it did. It does nothing
// while a call for the resource is waiting or running. Afterwards any token is
// accepted, so call it only for a resource that will never be written again.
func (g *Memory) Forget(resource string) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	r := g.resources[resource]
	if r == nil || r.users > 0 {
		return false
	}
	delete(g.resources, resource)
	return true
}
