package runner

import (
	"context"
	"errors"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
)

// Acquire takes a lock that outlives this process, and passes its handle to write. It
// releases the lock if write fails. Every error is a [*failure.Error].
func Acquire(ctx context.Context, env Env, lock Lock, write func(dlm.Handle) error) error {
	r := newRequest(&env, &lock)
	defer r.close()
	r.detached = true
	if err := r.acquire(ctx); err != nil {
		return err
	}
	defer connect.CloseManager(r.manager, timeouts.Close)
	h, err := r.manager.Detach(ctx, r.lock)
	if err != nil {
		return connect.StoreError(ctx, r.env.Store, err)
	}
	if err := write(h); err != nil {
		err = errors.Join(err, r.manager.ReleaseHandle(ctx, h)) // nobody has the handle
		return failure.Errorf(failure.Internal, "cannot write the output: %w", err)
	}
	r.out.Notice("acquired %s (token %d); it expires in %v unless you run dlm extend", r.name, h.Token, h.TTL)
	return nil
}
