package runner

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// resize takes a slot and changes the number of slots. Where the store cannot change it
// while the key is in use, it waits until the key is idle.
func (r *request) resize(ctx context.Context) (*dlm.Lock, error) {
	semaphore, err := dlm.NewDistributedSemaphore(resizeStore{r.manager, r}, r.key, r.want.Options.Limit)
	if err != nil {
		return nil, err
	}
	return semaphore.Resize(ctx, r.want.TTL)
}

// resizeStore is the manager as [dlm.Semaphore.Resize] sees it. That polls without a place
// in the queue, so the manager does not report the wait.
type resizeStore struct {
	*dlm.Manager
	r *request
}

func (s resizeStore) Acquire(ctx context.Context, key string, ttl time.Duration, opts *dlm.AcquireOptions) (*dlm.Lock, error) {
	lock, err := s.Manager.Acquire(ctx, key, ttl, opts)
	if _, mismatch := errors.AsType[*dlm.LimitError](err); mismatch {
		task.Signal(s.r.queued)
	}
	return lock, err
}
