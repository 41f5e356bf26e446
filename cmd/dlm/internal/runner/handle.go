package runner

import (
	"context"
	"errors"
	"slices"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/connect"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	"github.com/go-dlm/dlm/cmd/dlm/internal/handle"
	"github.com/go-dlm/dlm/cmd/dlm/internal/timeouts"
)

// Acquire takes a lock that outlives this process, and passes its handle to write. It
// releases the lock if write fails. Every error is a [*failure.Error].
func Acquire(ctx context.Context, env Env, lock Lock, write func(handle.Handle) error) error {
	j := newJob(newRequest(&env, &lock), &Command{})
	defer j.close()
	j.detached = true
	if err := j.acquire(ctx); err != nil {
		return err
	}
	defer connect.CloseManager(j.manager, timeouts.Close)
	h := j.lockHandle()
	for i, lock := range j.locks() {
		if _, err := j.manager.Detach(ctx, lock); err != nil {
			_ = j.releaseDetached(ctx, j.locks()[:i]) // err says more
			return connect.StoreError(ctx, env.Store, err)
		}
	}
	if err := write(h); err != nil {
		err = errors.Join(err, j.releaseDetached(ctx, j.locks())) // nobody has the handle
		return failure.Errorf(failure.Internal, "cannot write the output: %w", err)
	}
	j.out.Notice("acquired %s (token %d); it expires in %v unless you run dlm extend", j.name, j.lock.Token, j.lock.TTL)
	return nil
}

func (j *job) releaseDetached(ctx context.Context, locks []*dlm.Lock) (err error) {
	for _, lock := range locks {
		err = errors.Join(err, j.manager.ReleaseHandle(ctx, lock.Handle()))
	}
	return err
}

// lockHandle returns the handle of the job's locks.
func (j *job) lockHandle() handle.Handle {
	var h handle.Handle
	if j.want.Items != nil {
		h.Pool = j.key
	}
	locks := j.locks()
	for _, key := range j.heldKeys {
		i := slices.IndexFunc(locks, func(lock *dlm.Lock) bool { return lock.Key == key })
		h.Locks = append(h.Locks, locks[i].Handle())
	}
	return h
}
