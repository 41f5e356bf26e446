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
	groups := make(map[*slot][]*driver.Renewal)
	for i := range batch {
		sl := b.slotOf(recordID{batch[i].Lease.Key, batch[i].Lease.Owner})
		groups[sl] = append(groups[sl], &batch[i])
	}
	var wg sync.WaitGroup
	for sl, group := range groups {
		wg.Go(func() { b.extendGroup(ctx, sl, group, start) })
	}
	wg.Wait()
}

// extendGroup renews the grants of one slot.
func (b *Backend) extendGroup(ctx context.Context, sl *slot, group []*driver.Renewal, start time.Time) {
	// The request works on a copy because it may outlive the call.
	sent := make([]driver.Renewal, len(group))
	for i, r := range group {
		sent[i] = *r
	}
	results, err := onSession(ctx, b, sl, func(s *session) ([]driver.Renewal, error) {
		return sent, b.extend(ctx, s, sent, start)
	})
	for i, r := range group {
		if err != nil {
			r.Err = err
		} else {
			*r = results[i]
		}
	}
}

// maxFlight bounds the requests of one call that are on their way together.
const maxFlight = 64

// extend renews grants: one transaction proves that the session lives and brings
// this server up to date, news of nodes that have gone included, which it sends
// before its answer. Only nodes that are not watched yet have to be asked for.
func (b *Backend) extend(ctx context.Context, s *session, batch []driver.Renewal, start time.Time) error {
	if err := s.beat(); err != nil {
		return err
	}
	records := make([]*record, len(batch))
	var ask []int
	b.mu.Lock()
	for i := range batch {
		l := &batch[i].Lease
		r := b.records[recordID{l.Key, l.Owner}]
		if r == nil || r.s != s || !r.held || r.token != l.Token {
			continue
		}
		records[i] = r
		if !s.watched(r) {
			ask = append(ask, i)
		}
	}
	b.mu.Unlock()
	err := inFlight(len(ask), func(n int) error {
		if err := alive(ctx); err != nil {
			return err
		}
		return b.watchOwn(s, records[ask[n]], batch[ask[n]].Lease.Token)
	})
	if err != nil {
		return err
	}
	for i := range batch {
		l := &batch[i].Lease
		b.mu.Lock()
		r := records[i]
		there := r != nil && r.s == s && r.held && r.token == l.Token
		if there {
			*l = s.lease(l.Key, l.Owner, r.mode, l.Token, l.TTL, start)
		}
		b.mu.Unlock()
		batch[i].Err = nil
		if !there {
			if err := alive(ctx); err != nil {
				return err
			}
			batch[i].Err = b.lost(s, l)
		}
	}
	return nil
}

// watchOwn makes sure that we are told when a node of ours goes, be it a grant or
// a ticket.
func (b *Backend) watchOwn(s *session, r *record, token int64) error {
	b.mu.Lock()
	if r.s != s || r.name == "" || r.leaving || r.token != token {
		b.mu.Unlock()
		return nil
	}
	name := r.name
	b.mu.Unlock()
	czxid, err := s.watchFor(r.key, name, r, nil)
	if err != nil {
		return err
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if r.s == s && r.name == name && !r.leaving && czxid == token {
		r.watched = true
	}
	return nil
}

// inFlight calls f for 0 to n-1, several at a time, and returns the first error.
func inFlight(n int, f func(i int) error) error {
	if n == 1 {
		return f(0)
	}
	var wg sync.WaitGroup
	var mu sync.Mutex
	var first error
	next := 0
	for range min(n, maxFlight) {
		wg.Go(func() {
			for {
				mu.Lock()
				i := next
				next++
				stop := first != nil || i >= n
				mu.Unlock()
				if stop {
					return
				}
				if err := f(i); err != nil {
					mu.Lock()
					if first == nil {
						first = err
					}
					mu.Unlock()
				}
			}
		})
	}
	wg.Wait()
	return first
}

// lost says why a grant is not there.
func (b *Backend) lost(s *session, l *driver.Lease) error {
	snap, err := s.look(l.Key, false)
	if err != nil {
		return err
	}
	reason := driver.ReasonGone
	if len(snap.list) > 0 {
		reason = driver.ReasonTaken
	}
	return &driver.LostError{Key: l.Key, Token: l.Token, Reason: reason}
}
