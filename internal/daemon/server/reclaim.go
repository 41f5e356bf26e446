package server

import (
	"context"
	"errors"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

const (
	reclaimSample = 8
	// reclaimPause spares the store while a client really is at its quota.
	reclaimPause = time.Second
)

// reserve admits an acquisition. The ledger does not see releases through other
// nodes, so a client at its quota first has some of its locks verified.
func (s *store) reserve(ctx context.Context, client *access.Client, req driver.Request) (*claim, error) {
	for {
		c, err := s.reserveNow(ctx, client, req)
		if !errors.Is(err, apiconv.ErrQuotaExceeded) || errors.Is(err, errCannotWait) || !s.reclaim(ctx, client) {
			return c, err
		}
	}
}

// reserveNow is reserve without the verification.
func (s *store) reserveNow(ctx context.Context, client *access.Client, req driver.Request) (*claim, error) {
	admit := func(starting int) error {
		err := s.shedder.admitAcquisition(starting)
		// A waiter that has just come from another node has a ticket which this ledger does not know.
		if err != nil && req.Enqueue && time.Since(exchangeOf(ctx).opened) < s.props.LivenessWindow/2 {
			return nil
		}
		return err
	}
	return s.ledger.reserve(client, claimID{req.Key, client.Bind(req.Owner)}, client.Bind(req.Manager), req.Enqueue, admit)
}

// reclaim reports whether it found locks that the store no longer has. A client's
// requests share one attempt, because reading a key with many holders is costly.
func (s *store) reclaim(ctx context.Context, client *access.Client) bool {
	select {
	case result := <-s.reclaims.DoChan(client.Name, func() (any, error) { return s.verifySample(ctx, client), nil }):
		return result.Val.(bool)
	case <-ctx.Done():
		return false
	}
}

func (s *store) verifySample(ctx context.Context, client *access.Client) (found bool) {
	inspector, ok := driver.As[driver.Inspector](s.backend)
	since, sample := s.ledger.sequence.Load(), s.ledger.sample(client)
	if !ok || len(sample) == 0 {
		return false
	}
	for key, owners := range sample {
		info, err := inspector.Inspect(ctx, key)
		for _, owner := range owners {
			if err == nil && !slices.ContainsFunc(info.Holders, func(h driver.HolderInfo) bool { return h.Owner == owner }) {
				s.ledger.released(claimID{key, owner}, since)
				found = true
			}
		}
	}
	if !found {
		s.ledger.pauseSampling(client)
	}
	return found
}

// sample returns a few arbitrary grants of a client that has no room for a lock,
// as owners by key.
func (l *ledger) sample(client *access.Client) map[string][]string {
	l.mu.Lock()
	defer l.mu.Unlock()
	a := l.accountOf(client)
	if a.locks < client.MaxLocks && l.total.locks < l.limits.MaxLocks || time.Now().Before(a.nextSample) {
		return nil
	}
	owners, left := make(map[string][]string), reclaimSample
	for c := range a.grants {
		owners[c.id.key] = append(owners[c.id.key], c.id.owner)
		if left--; left == 0 {
			break
		}
	}
	return owners
}

func (l *ledger) pauseSampling(client *access.Client) {
	l.mu.Lock()
	defer l.mu.Unlock()
	l.accountOf(client).nextSample = time.Now().Add(reclaimPause)
}
