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
	// bystanderReaders is how many further clients of a bystander hold one shared lock.
	bystanderReaders = 8
	// bystanderCalls is how many locks a bystander acquires at a time.
	bystanderCalls = 10
)

// newPrefix keeps a neighbor's keys apart from those that an earlier one may have left.
func newPrefix(role Role) string { return fmt.Sprintf("%s/%s/", role, rand.Text()[:8]) }

// claim is a lock that a client is to hold.
type claim struct {
	client verify.Client
	key    string
	kind   verify.Kind
}

// connect opens a bystander's clients, and returns them with their claims.
func connect(open func() (verify.Client, error)) (clients []verify.Client, claims []claim, _ error) {
	prefix := newPrefix(Bystander)
	first, err := open()
	if err != nil {
		return nil, nil, err
	}
	clients = append(clients, first)
	for i := range bystanderLocks {
		claims = append(claims, claim{first, fmt.Sprint(prefix, i), verify.KindLock})
	}
	if !first.Features().ReadLocks {
		return clients, claims, nil
	}
	for range bystanderReaders {
		reader, err := open()
		if err != nil {
			return nil, nil, err
		}
		clients = append(clients, reader)
		claims = append(claims, claim{reader, prefix + "shared", verify.KindRead})
	}
	return clients, claims, nil
}

// hold acquires a bystander's locks. The clients renew them.
func hold(ctx context.Context, open func() (verify.Client, error)) (stopFunc, error) {
	clients, claims, err := connect(open)
	if err != nil {
		return nil, err
	}
	locks := make([]verify.Lock, len(claims))
	var group errgroup.Group
	group.SetLimit(bystanderCalls)
	for i, c := range claims {
		group.Go(func() (err error) {
			locks[i], err = c.client.Acquire(ctx, verify.Request{Key: c.key, Kind: c.kind, TTL: TTL})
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
		for _, client := range clients {
			_ = client.Close(ctx) // what cannot be released expires
		}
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
