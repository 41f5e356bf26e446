package sqlitelock

import (
	"context"
	"math/rand/v2"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// SQLite has no notifications between processes, so a manager polls while it has
// waiters: often while locks are being taken, and less often otherwise.
const (
	minPollInterval = 500 * time.Microsecond
	maxPollInterval = 20 * time.Millisecond
)

// Listen implements [driver.Notifier]. All calls on a backend use one connection.
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	l := b.listeners.add(manager)
	defer b.listeners.remove(manager, l)
	var counter int64
	interval := minPollInterval
	for first := true; ; first = false {
		found, err := b.poll(ctx, manager, counter)
		if err != nil {
			return err
		}
		if first {
			handle(driver.Event{Kind: driver.EventUp})
		}
		for _, e := range found.grants {
			b.listeners.removeWaiter(e.Lease.Key, e.Lease.Owner)
			handle(e)
		}
		interval = min(interval*5/4, maxPollInterval)
		if found.counter > counter {
			counter, interval = found.counter, minPollInterval
		}
		if err := b.awaitPoll(ctx, l, interval); err != nil {
			return err
		}
	}
}

func (b *Backend) awaitPoll(ctx context.Context, l *listener, interval time.Duration) error {
	var due <-chan time.Time
	if b.listeners.hasWaiters(l) {
		due = time.After(interval*3/4 + rand.N(interval/2))
	}
	select {
	case <-due:
	case <-l.wake:
	case <-ctx.Done():
	case <-b.closed():
		return driver.ErrClosed
	}
	return ctx.Err()
}

// handOvers lists a manager's unconfirmed grants with tokens up to counter.
type handOvers struct {
	counter int64
	grants  []driver.Event
}

// poll reads the hand-overs since the counter had the value after. Tokens rise in
// commit order, so consecutive polls neither miss nor repeat one.
func (b *Backend) poll(ctx context.Context, manager string, after int64) (handOvers, error) {
	return call(ctx, b, b.poller.jobs, func(s *session) (found handOvers, err error) {
		err = b.run(ctx, s, func(q *statements) {
			found = handOvers{}
			q.row("SELECT counter FROM meta", nil, &found.counter)
			if found.counter <= after {
				return
			}
			now, err := b.clock.now()
			q.fail(err)
			e := driver.Event{Kind: driver.EventGrant}
			for range q.rows(`SELECT key, owner, token, mode, ttl, ticket FROM holds
				WHERE manager = ? AND provisional = 1 AND +expires > ? AND token > ? AND token <= ?
					AND (SELECT boot FROM meta) = CAST(? AS TEXT) ORDER BY token`,
				[]any{manager, now, after, found.counter, b.clock.boot},
				&e.Lease.Key, &e.Lease.Owner, &e.Lease.Token, &e.Lease.Mode, &e.Lease.TTL, &e.Ticket) {
				found.grants = append(found.grants, e)
			}
		})
		return found, notApplied(err)
	})
}

// notify marks a hand-over for its manager's next poll. Other events are not
// stored: a holder learns of a forced release when it renews.
func (t *tx) notify(manager string, e driver.Event) {
	if e.Kind == driver.EventGrant {
		t.exec("UPDATE holds SET ticket = ?, provisional = 1 WHERE key = ? AND owner = ?", e.Ticket, e.Lease.Key, e.Lease.Owner)
		t.notified = append(t.notified, manager)
	}
}
