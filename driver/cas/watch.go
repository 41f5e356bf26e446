package cas

import (
	"context"
	"math"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
)

// waiter is an owner that has a ticket through this backend.
type waiter struct {
	manager string
	asked   time.Duration // when it last called Acquire
}

// Listen implements [driver.Notifier]. It sends no request: each key is followed while it
// has waiters. A hand-over is announced by EventWake, not EventGrant. A manager would count the
// grant from the waiter's last request, but most of those requests write nothing.
func (b *Backend) Listen(ctx context.Context, manager string, handle func(driver.Event)) error {
	return b.hub.Listen(ctx, manager, handle)
}

// addWaiter notes the ticket of a call. The mutex is held.
func (k *key) addWaiter(c *call, asked time.Duration) {
	if k.waiters == nil {
		k.waiters = make(map[string]waiter)
	}
	k.waiters[c.owner] = waiter{c.manager, asked}
}

// notify wakes the waiters that the view has handed the key to, and forgets those without
// a ticket. It follows the key for as long as any manager listens. The mutex is held.
func (k *key) notify() {
	follow := false
	if len(k.waiters) > 0 {
		if k.view.LastToken != k.lastToken {
			k.lastToken, k.lastGrant = k.view.LastToken, k.view.seen
		}
		for _, e := range k.view.Grants {
			if w, ok := k.waiters[e.Owner]; ok && e.Unconfirmed {
				k.b.hub.Send(w.manager, events.Wake(k.name, e.Owner))
				task.Signal(k.hurry)
			}
		}
		now, waiting := k.b.now(), make(map[string]waiter, len(k.waiters))
		for _, e := range k.view.Tickets {
			if w, ok := k.waiters[e.Owner]; ok && now < e.deadline+e.Life {
				waiting[e.Owner], follow = w, follow || k.b.hub.Listening(w.manager)
			}
		}
		k.waiters = waiting
	}
	switch {
	case follow && k.stopFollowing == nil:
		ctx, cancel := context.WithCancel(k.b.tasks.Context())
		k.stopFollowing = cancel
		k.b.tasks.Go(func() { k.follow(ctx) })
	case !follow && k.stopFollowing != nil:
		k.stopFollowing()
		k.stopFollowing = nil
	}
}

// follow keeps the view current. Clients at the front of the queue watch the record if
// they can. The others poll, the less often the further back they are.
func (k *key) follow(ctx context.Context) {
	watcher, canWatch := k.b.store.(Watcher)
	for failures := 0; ctx.Err() == nil; {
		ahead, untilPoll := k.place()
		started, pause := k.b.now(), k.pauseFor(untilPoll)
		if canWatch && ahead < frontClients {
			_ = k.watch(ctx, watcher) // waiters see the store's errors in their own calls
			if failures++; k.b.now()-started > k.b.life {
				failures = 0
			}
			pause = pace.Retry(failures)
			_ = k.poll(ctx)
		} else if untilPoll <= 0 {
			failures++
			if k.poll(ctx) == nil {
				_, untilPoll = k.place()
				failures, pause = 0, k.pauseFor(untilPoll)
			} else {
				pause = pace.Retry(failures)
			}
		}
		_ = task.Sleep(ctx, pause) // the loop ends with ctx
	}
}

// pauseFor returns the sleep before a poll. It is short enough to notice that a write of
// our own has changed our place. On a slow store, a poll that is due may have to wait seconds
// for an attempt to end; the response time keeps that wait from spinning.
func (k *key) pauseFor(untilPoll time.Duration) time.Duration {
	return min(max(untilPoll, fastestPoll, k.b.responses.Slowest()/16), k.b.opts.PollInterval)
}

// place returns how many clients have a ticket before our first, and the time until a poll is due.
func (k *key) place() (ahead int, untilPoll time.Duration) {
	v, now := k.b.cachedView(k.name), k.b.now()
	if v == nil {
		return 0, k.b.opts.PollInterval
	}
	clients, period := make(map[string]bool), time.Duration(math.MaxInt64)
	for _, e := range v.Tickets {
		if e.Client == k.b.id {
			period = e.TTL / 3 // even the last reader can get a hand-over, and must confirm it within the TTL
			break
		}
		if e.deadline > now {
			clients[e.Client] = true
		}
	}
	ahead = len(clients)
	period = min(period, k.pollInterval(v, ahead)*time.Duration(ahead+1))
	return ahead, period - (now - v.seen)
}

// fastestPoll is the poll interval right after a hand-over.
const fastestPoll = 5 * time.Millisecond

// pollInterval is a quarter of the time for which the key has stayed with its holder, up to
// Options.PollInterval. A queue of short holds then moves quickly, and a long hold costs about
// ten more reads. Clients at the back of the queue, or on a slow store, would only add load.
func (k *key) pollInterval(v *view, ahead int) time.Duration {
	if ahead >= frontClients {
		return k.b.opts.PollInterval
	}
	k.b.mu.Lock()
	held := v.seen - k.lastGrant
	k.b.mu.Unlock()
	return min(max(held/4, v.seen-v.asked, fastestPoll), k.b.opts.PollInterval)
}

func (k *key) watch(ctx context.Context, watcher Watcher) (err error) {
	defer k.b.name.Recover(&err)
	return watcher.Watch(ctx, k.name, func(rec Record) {
		rec.Now = time.Time{} // a watch has no response whose time would tell the record's age
		if v, err := k.b.newView(rec, k.b.now(), k.b.cachedView(k.name)); err == nil {
			k.observe(v, longAgo)
		}
	})
}

func (k *key) poll(ctx context.Context) (err error) {
	defer k.b.name.Recover(&err)
	end, ok := k.beginPoll()
	if !ok {
		return nil
	}
	defer end()
	ctx, cancel := context.WithTimeout(ctx, max(k.b.life, lingerTime))
	defer cancel()
	_, err = k.readKey(ctx)
	return err
}

// pollPatience is how long after its start a poll keeps the writer waiting.
const pollPatience = time.Second

// beginPoll reports false during an attempt, which brings a new view too. A key's polls and
// attempts take turns so that a process that waits for one key needs one connection.
func (k *key) beginPoll() (end func(), ok bool) {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	if k.attempt != nil {
		return nil, false
	}
	turn, end := context.WithTimeout(context.Background(), pollPatience)
	k.polling = turn.Done()
	return end, true
}

// awaitPoll lets a poll in flight finish before an attempt. Holders do not wait for it.
func (k *key) awaitPoll(a *attempt) {
	k.b.mu.Lock()
	polling := k.polling
	k.b.mu.Unlock()
	if polling != nil && !slices.ContainsFunc(a.calls, func(c *call) bool { return c.granted }) {
		<-polling
	}
}

// observe takes a view that did not come through the writer, and may be older than the key's.
// It was the latest version at the time current, or later. A watch cannot tell such a time.
func (k *key) observe(v *view, current time.Duration) {
	k.b.mu.Lock()
	defer k.b.mu.Unlock()
	switch {
	case k.view == nil:
		return
	case v.Incarnation != k.view.Incarnation: // the tickets are gone with the record
		for owner, w := range k.waiters {
			k.b.hub.Send(w.manager, events.Wake(k.name, owner))
		}
		return
	case v.newerThan(k.view):
		k.setView(v)
		k.notify()
	case v.version == k.view.version:
		same := *k.view
		same.asked, same.seen = max(same.asked, v.asked), max(same.seen, v.seen)
		k.view = &same
	default:
		return
	}
	k.current = max(k.current, current)
}
