package zklock

import (
	"context"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// Extend implements [driver.Backend].
func (b *Backend) Extend(ctx context.Context, batch []driver.Renewal) {
	start := time.Now()
	groups := make(map[*session][]*driver.Renewal)
	b.mu.Lock()
	for i, r := range batch {
		s := b.sessionOf(ticketID{r.Lease.Key, r.Lease.Owner})
		groups[s] = append(groups[s], &batch[i])
	}
	b.mu.Unlock()
	var wg sync.WaitGroup
	for s, group := range groups {
		wg.Go(func() { b.extendGroup(ctx, s, group, start) })
	}
	wg.Wait()
}

// extendGroup renews the grants of one session, which is nil for unknown grants.
func (b *Backend) extendGroup(ctx context.Context, s *session, group []*driver.Renewal, start time.Time) {
	// The request works on a copy because it may outlive the call.
	sent := make([]driver.Renewal, len(group))
	for i, r := range group {
		sent[i] = *r
	}
	results, err := onSession(ctx, b, s, func(s *session) ([]driver.Renewal, error) {
		return sent, s.extend(ctx, sent, start)
	})
	for i, r := range group {
		if r.Err = err; err == nil {
			*r = results[i]
		}
	}
}

// extend renews grants with one heartbeat. Deletion events arrive before its
// response, so only nodes without a watch cost a further request.
func (s *session) extend(ctx context.Context, batch []driver.Renewal, start time.Time) error {
	if err := s.heartbeat(); err != nil {
		return err
	}
	var unwatched []*ticket
	s.b.mu.Lock()
	for _, r := range batch {
		if t := s.holder(r.Lease); t != nil && !t.watched() {
			unwatched = append(unwatched, t)
		}
	}
	s.b.mu.Unlock()
	if err := pipeline(ctx, len(unwatched), func(i int) error { return unwatched[i].verify() }); err != nil {
		return err
	}
	var lost []*driver.Renewal
	s.b.mu.Lock()
	for i, r := range batch {
		if t := s.holder(r.Lease); t != nil {
			batch[i] = driver.Renewal{Lease: t.lease(r.Lease.TTL, start)}
		} else {
			lost = append(lost, &batch[i])
		}
	}
	s.b.mu.Unlock()
	return pipeline(ctx, len(lost), func(i int) error {
		lost[i].Err = s.lostError(ctx, lost[i].Lease)
		return nil
	})
}

// holder returns the ticket that holds a lease, or nil. The mutex is held.
func (s *session) holder(l driver.Lease) *ticket {
	if t := s.tickets[ticketID{l.Key, l.Owner}]; t != nil && t.state == stateHeld && t.token == l.Token && !s.ended() {
		return t
	}
	return nil
}
