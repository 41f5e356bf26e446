package verify

import (
	"cmp"
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
)

// OpenURL is the [Opener] for the URLs of package dlmurl.
func OpenURL(ctx context.Context, t Target) (Client, error) {
	backend, err := dlmurl.OpenBackend(ctx, t.URL)
	if err != nil {
		return nil, err
	}
	return NewClient(backend)
}

// NewClient returns a client that uses a manager with default settings. Closing it
// closes the backend.
func NewClient(backend driver.Backend) (Client, error) {
	m, err := dlm.NewManager(backend, nil)
	if err != nil {
		return nil, err
	}
	return managerClient{m}, nil
}

type managerClient struct{ m *dlm.Manager }

func (c managerClient) Features() Features {
	p := c.m.Properties()
	return Features{Tokens: true, Elections: true, ReadLocks: p.SharedMode, Permits: p.Permits, Sessions: p.SessionLeases}
}

func (c managerClient) Acquire(ctx context.Context, req Request) (Lock, error) {
	if req.Kind == KindLeader {
		return c.campaign(ctx, req)
	}
	opts := dlm.AcquireOptions{NoWait: req.NoWait, Shared: req.Kind == KindRead}
	if req.Kind == KindPermit {
		opts.Limit = semaphoreCapacity
	}
	lock, err := c.m.Acquire(ctx, req.Key, req.TTL, &opts)
	if err != nil {
		return nil, err
	}
	return managerLock{lock, lock.Context(context.Background()), lock.Release}, nil
}

// campaign runs an election for one term and returns the term as a lock.
func (c managerClient) campaign(ctx context.Context, req Request) (Lock, error) {
	election, err := dlm.NewLeaderElection(c.m, req.Key, "verify", &dlm.ElectionConfig{TTL: req.TTL})
	if err != nil {
		return nil, err
	}
	running, stop := context.WithCancel(context.Background())
	elected, ended := make(chan context.Context, 1), make(chan error, 1)
	go func() {
		defer stop()
		ended <- election.Run(running, &dlm.ElectionCallbacks{OnElected: func(term context.Context, _ int64) {
			elected <- term
			<-running.Done()
		}})
	}()
	resign := func(context.Context) error {
		stop()
		return <-ended
	}
	select {
	case term := <-elected:
		return managerLock{dlm.LockFromContext(term), term, resign}, nil
	case <-ctx.Done():
		return nil, errors.Join(ctx.Err(), resign(ctx))
	case err := <-ended:
		return nil, cmp.Or(err, dlm.ErrClosed)
	}
}

func (c managerClient) InUse(ctx context.Context, key string) (bool, error) {
	info, err := c.m.GetLock(ctx, key)
	return err == nil && len(info.Holders)+len(info.Waiters) > 0, err
}

func (c managerClient) Close(ctx context.Context) error { return c.m.Close(ctx) }

type managerLock struct {
	lock    *dlm.Lock
	held    context.Context
	release func(context.Context) error
}

func (l managerLock) Token() int64                      { return l.lock.Token }
func (l managerLock) Deadline() time.Time               { return l.lock.Deadline() }
func (l managerLock) Context() context.Context          { return l.held }
func (l managerLock) Release(ctx context.Context) error { return l.release(ctx) }

func outcomeOf(err error) Outcome {
	lost, isLost := errors.AsType[*dlm.LostError](err)
	switch {
	case err == nil:
		return outcomeOK
	case isLost && lost.Reason != dlm.ReasonExpired:
		return outcomeDropped
	case errors.Is(err, dlm.ErrLost):
		return outcomeLost
	case errors.Is(err, dlm.ErrIndeterminate):
		return outcomeUnknown
	case errors.Is(err, dlm.ErrInvalid):
		return outcomeRefused
	case errors.Is(err, dlm.ErrHeld):
		return outcomeHeld
	case errors.Is(err, context.Canceled):
		return outcomeCanceled
	}
	return outcomeError
}
