package neighbor

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"

	"golang.org/x/sync/errgroup"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/verify"
)

const (
	bystanderLocks = 100
	// bystanderCalls is how many locks a bystander acquires at a time.
	bystanderCalls = 10
)

// newPrefix keeps a neighbor's keys apart from those that an earlier one may have left.
func newPrefix(role Role) string { return fmt.Sprintf("%s/%s/", role, rand.Text()[:8]) }

// hold acquires a bystander's locks. The client renews them.
func hold(ctx context.Context, client verify.Client) (stopFunc, error) {
	prefix := newPrefix(Bystander)
	locks := make([]verify.Lock, bystanderLocks)
	var group errgroup.Group
	group.SetLimit(bystanderCalls)
	for i := range locks {
		group.Go(func() (err error) {
			locks[i], err = client.Acquire(ctx, verify.Request{Key: fmt.Sprint(prefix, i), Kind: verify.KindLock, TTL: TTL})
			if err != nil {
				return fmt.Errorf("acquiring lock %d of %d: %w", i+1, len(locks), err)
			}
			return nil
		})
	}
	stop := func(ctx context.Context) (report Report) {
		for _, lock := range locks {
			report.count(release(ctx, lock))
		}
		_ = client.Close(ctx) // what cannot be released expires
		return report
	}
	return stop, group.Wait()
}

// release returns an error only if the lock was lost, as the holder or the store sees it.
func release(ctx context.Context, lock verify.Lock) error {
	lost := context.Cause(lock.Context())
	err := lock.Release(ctx)
	if lost == nil && errors.Is(err, dlm.ErrLost) {
		return err
	}
	return lost
}
