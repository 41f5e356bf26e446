package main

import (
	"cmp"
	"context"
	"errors"
	"slices"
	"strings"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/handle"
	"github.com/go-dlm/dlm/cmd/dlm/internal/keeper"
)

func parseHandle(text string) (handle.Handle, error) {
	h, err := handle.Parse(text)
	if err != nil {
		return h, usageError("the argument is not a complete handle from dlm acquire")
	}
	return h, nil
}

// dialKeeper connects to the process that renews a handle's locks. That process can need
// a TTL to find out that they are lost, or to stop their commands.
func (a *app) dialKeeper(ctx context.Context, h handle.Handle) (*keeper.Client, error) {
	if h.Socket == "" {
		return nil, keeper.ErrUnreachable
	}
	if err := a.checkConnectTimeout(); err != nil {
		return nil, err
	}
	return keeper.Dial(ctx, h.Socket, h.Locks[0].TTL+a.connectTimeout)
}

// askKeeper makes one request to the process that renews a handle's locks.
func (a *app) askKeeper(ctx context.Context, h handle.Handle, request func(*keeper.Client, context.Context) error) error {
	client, err := a.dialKeeper(ctx, h)
	if err != nil {
		return err
	}
	defer client.Close()
	return interruptible(ctx, func(ctx context.Context) error { return request(client, ctx) })
}

// keeperFailure gives the error of a request to a keeper its message and exit code.
func keeperFailure(h handle.Handle, err error) error {
	name := display.Quote(strings.Join(h.Keys(), ","))
	switch {
	case err == nil, errors.As(err, new(*exitError)):
		return err
	case errors.Is(err, dlm.ErrLost), errors.Is(err, keeper.ErrUnreachable):
		return exitWith(exitLost, "the lock on %s (token %d) is not held: %s", name, h.Locks[0].Token, display.PlainError(err))
	}
	return exitWith(exitStore, "the lock on %s expires within %v: %w", name, h.Locks[0].TTL, err)
}

// lockStep is an operation on one lock of a handle.
type lockStep func(context.Context, *dlm.Manager, dlm.Handle) error

// withEachLock applies one step after the other to all locks of a handle, with a manager on
// the store. It continues after an error, and returns the first.
func (a *app) withEachLock(ctx context.Context, h handle.Handle, steps ...lockStep) error {
	store, err := a.store()
	if err != nil {
		return err
	}
	return a.withManagerOn(ctx, store, func(ctx context.Context, m *dlm.Manager) (first error) {
		for _, step := range steps {
			for _, lock := range h.Locks {
				err := step(ctx, m, lock)
				if errors.Is(err, dlm.ErrLost) {
					err = exitWith(exitLost, "the lock on %s (token %d) is not held in %v: it expired, was released, "+
						"or was acquired with another --backend", display.Quote(lock.Key), lock.Token, store)
				}
				first = cmp.Or(first, err)
			}
		}
		return first
	})
}

// checkLock returns [dlm.ErrLost] unless the store lists the lock.
func checkLock(ctx context.Context, m *dlm.Manager, lock dlm.Handle) error {
	info, err := m.GetLock(ctx, lock.Key)
	if err != nil {
		return err
	}
	if !slices.ContainsFunc(info.Holders, func(h dlm.HolderInfo) bool { return h.Owner == lock.Value && h.Token == lock.Token }) {
		return dlm.ErrLost
	}
	return nil
}
