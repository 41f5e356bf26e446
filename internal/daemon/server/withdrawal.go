package server

import (
	"context"
	"time"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

const (
	maxWithdrawals    = 4096 // that wait for a worker; further ones are dropped
	withdrawalWorkers = 16
	withdrawalPause   = 250 * time.Millisecond
	// withdrawalLife does not depend on the TTL: Raft can commit a request whenever
	// its quorum returns, and the TTL starts then.
	withdrawalLife = time.Hour
)

// withdrawal is what a failed request without an id may have left in the store.
type withdrawal struct {
	client *access.Client
	lease  driver.Lease
	giveUp time.Time
}

// withdraw removes a request's ticket or grant. After a failure, it retries in the
// background. Nobody may ever learn of a grant of this owner.
func (s *Server) withdraw(ctx context.Context, lease driver.Lease) error {
	ctx, cancel := detach(ctx)
	defer cancel()
	err := s.store.release(ctx, lease)
	if err != nil {
		select {
		case s.withdrawals <- withdrawal{access.FromContext(ctx), lease, time.Now().Add(withdrawalLife)}:
		default:
			s.metrics.abandoned.Inc()
		}
	}
	return err
}

// startWithdrawals starts the workers, which end with the drain.
func (s *Server) startWithdrawals() {
	s.withdrawals = make(chan withdrawal, maxWithdrawals)
	for range withdrawalWorkers {
		s.tasks.Go(func() {
			for s.serving.Err() == nil {
				select {
				case <-s.serving.Done():
				case w := <-s.withdrawals:
					if !s.retryWithdrawal(w) {
						s.metrics.abandoned.Inc()
					}
				}
			}
		})
	}
}

func (s *Server) retryWithdrawal(w withdrawal) (withdrawn bool) {
	ctx, cancel := context.WithDeadline(access.NewContext(s.serving, w.client), w.giveUp)
	defer cancel()
	for ctx.Err() == nil {
		call, cancel := context.WithTimeout(ctx, storeTimeout)
		err := s.store.release(call, w.lease)
		cancel()
		if err == nil || apiconv.ReasonOf(err) != dlmv1.Reason_REASON_UNAVAILABLE {
			return err == nil
		}
		select {
		case <-ctx.Done():
		case <-time.After(withdrawalPause):
		}
	}
	return false
}
