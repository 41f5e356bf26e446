package drivertest

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// Each function below returns a wrapper that adds one bug to the backends of a store.

type wrapper = func(driver.Backend) driver.Backend

func inspector(b driver.Backend) driver.Inspector {
	in, _ := driver.As[driver.Inspector](b)
	return in
}

func notifier(b driver.Backend) driver.Notifier {
	n, _ := driver.As[driver.Notifier](b)
	return n
}

func downgrader(b driver.Backend) driver.Downgrader {
	d, _ := driver.As[driver.Downgrader](b)
	return d
}

func resizer(b driver.Backend) driver.Resizer {
	r, _ := driver.As[driver.Resizer](b)
	return r
}

func multiAcquirer(b driver.Backend) driver.MultiAcquirer {
	m, _ := driver.As[driver.MultiAcquirer](b)
	return m
}

// look reads a key, whatever the caller's context.
func look(b driver.Backend, key string) driver.KeyInfo {
	info, err := inspector(b).Inspect(context.Background(), key)
	if err != nil {
		return driver.KeyInfo{Key: key}
	}
	return info
}

func isLost(err error) bool { return errors.Is(err, driver.ErrLost) }

// wakeOnly turns grants in events into plain wake-ups, which is all right.
func wakeOnly(b driver.Backend) driver.Backend {
	return heard(b, func(e driver.Event) []driver.Event {
		if e.Kind == driver.EventGrant {
			e = driver.Event{Kind: driver.EventWake, Lease: driver.Lease{Key: e.Lease.Key, Owner: e.Lease.Owner}}
		}
		return []driver.Event{e}
	})
}

// heard changes the events of a backend.
func heard(b driver.Backend, change func(driver.Event) []driver.Event) driver.Backend {
	return Intercept(b, Hooks{Listen: func(ctx context.Context, manager string, handle func(driver.Event)) error {
		return notifier(b).Listen(ctx, manager, func(e driver.Event) {
			for _, e := range change(e) {
				handle(e)
			}
		})
	}})
}

// ledger is what some breakages remember of one store.
type ledger struct {
	mu    sync.Mutex
	waits map[string][]driver.Request // by key, in order of arrival
	known map[string]driver.HeldError // the last refusal of a waiting owner
	ends  map[string]map[string]end   // by key and owner
}

// end is when a breakage ends a grant.
type end struct {
	lease driver.Lease
	at    time.Time
}

func newLedger() *ledger {
	return &ledger{
		waits: make(map[string][]driver.Request), known: make(map[string]driver.HeldError), ends: make(map[string]map[string]end),
	}
}

// note keeps book of who waits. l.mu is held.
func (l *ledger) note(req driver.Request, err error) {
	i := l.waiter(req.Key, req.Owner)
	held, refused := errors.AsType[*driver.HeldError](err)
	switch {
	case refused && req.Enqueue && i < 0:
		l.waits[req.Key] = append(l.waits[req.Key], req)
	case err == nil && i >= 0:
		l.forget(req.Key, req.Owner)
	}
	if refused {
		l.known[req.Owner] = *held
	}
}

func (l *ledger) waiter(key, owner string) int {
	return slices.IndexFunc(l.waits[key], func(r driver.Request) bool { return r.Owner == owner })
}

func (l *ledger) forget(key, owner string) {
	l.waits[key] = slices.DeleteFunc(l.waits[key], func(r driver.Request) bool { return r.Owner == owner })
}

// endAt plans the end of a grant. l.mu is held.
func (l *ledger) endAt(lease driver.Lease, at time.Time) {
	if l.ends[lease.Key] == nil {
		l.ends[lease.Key] = make(map[string]end)
	}
	l.ends[lease.Key][lease.Owner] = end{lease, at}
}

// sweep ends the grants of a key whose time has come. l.mu is held.
func (l *ledger) sweep(b driver.Backend, key string) {
	for owner, end := range l.ends[key] {
		if !end.at.After(time.Now()) {
			delete(l.ends[key], owner)
			_ = b.Release(context.Background(), end.lease)
		}
	}
}

// booked records all calls in the ledger. It calls before and then the hook, or b's
// method if the hook is nil. l.mu is held during both.
func booked(l *ledger, b driver.Backend, before func(key string), h Hooks) driver.Backend {
	if before == nil {
		before = func(string) {}
	}
	return Intercept(b, Hooks{
		Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			l.mu.Lock()
			defer l.mu.Unlock()
			before(req.Key)
			acquire := b.Acquire
			if h.Acquire != nil {
				acquire = h.Acquire
			}
			lease, err := acquire(ctx, req)
			l.note(req, err)
			return lease, err
		},
		Release: func(ctx context.Context, lease driver.Lease) error {
			l.mu.Lock()
			defer l.mu.Unlock()
			before(lease.Key)
			if lease.Token == 0 {
				l.forget(lease.Key, lease.Owner)
			}
			release := b.Release
			if h.Release != nil {
				release = h.Release
			}
			err := release(ctx, lease)
			if err == nil {
				delete(l.ends[lease.Key], lease.Owner)
			}
			return err
		},
		Extend: func(ctx context.Context, batch []driver.Renewal) {
			l.mu.Lock()
			defer l.mu.Unlock()
			for _, r := range batch {
				before(r.Lease.Key)
			}
			extend := b.Extend
			if h.Extend != nil {
				extend = h.Extend
			}
			extend(ctx, batch)
		},
		Inspect: func(ctx context.Context, key string) (driver.KeyInfo, error) {
			l.mu.Lock()
			defer l.mu.Unlock()
			before(key)
			return inspector(b).Inspect(ctx, key)
		},
	})
}

// --- releases ---

func lostRelease() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Release: func(ctx context.Context, lease driver.Lease) error {
			if lease.Token != 0 {
				return ctx.Err()
			}
			return b.Release(ctx, lease)
		}})
	}
}

func releaseIgnoresOwner() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Release: func(ctx context.Context, lease driver.Lease) error {
			for _, h := range look(b, lease.Key).Holders {
				if h.Token == lease.Token {
					lease.Owner = h.Owner
				}
			}
			return b.Release(ctx, lease)
		}})
	}
}

func tokenIgnored() wrapper {
	return func(b driver.Backend) driver.Backend {
		real := func(lease driver.Lease) driver.Lease {
			for _, h := range look(b, lease.Key).Holders {
				if h.Owner == lease.Owner && lease.Token != 0 {
					lease.Token = h.Token
				}
			}
			return lease
		}
		return Intercept(b, Hooks{
			Release: func(ctx context.Context, lease driver.Lease) error { return b.Release(ctx, real(lease)) },
			Extend: func(ctx context.Context, batch []driver.Renewal) {
				for i := range batch {
					token := batch[i].Lease.Token
					batch[i].Lease = real(batch[i].Lease)
					b.Extend(ctx, batch[i:i+1])
					batch[i].Lease.Token = token
				}
			},
		})
	}
}

func releaseByName() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Release: func(ctx context.Context, lease driver.Lease) error {
			if holders := look(b, lease.Key).Holders; lease.Token != 0 && len(holders) == 1 {
				lease.Owner, lease.Token = holders[0].Owner, holders[0].Token
			}
			return b.Release(ctx, lease)
		}})
	}
}

func lossHidden() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{
			Release: func(ctx context.Context, lease driver.Lease) error {
				if err := b.Release(ctx, lease); !isLost(err) {
					return err
				}
				return nil
			},
			Extend: func(ctx context.Context, batch []driver.Renewal) {
				b.Extend(ctx, batch)
				for i := range batch {
					if isLost(batch[i].Err) {
						batch[i].Err = nil
					}
				}
			},
		})
	}
}

func ticketLeaked() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Release: func(ctx context.Context, lease driver.Lease) error {
			waits := slices.ContainsFunc(look(b, lease.Key).Waiters, func(w driver.WaiterInfo) bool { return w.Owner == lease.Owner })
			if lease.Token == 0 && waits {
				return nil
			}
			return b.Release(ctx, lease)
		}})
	}
}

func withdrawalSparesGrants() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Release: func(ctx context.Context, lease driver.Lease) error {
			holds := slices.ContainsFunc(look(b, lease.Key).Holders, func(h driver.HolderInfo) bool { return h.Owner == lease.Owner })
			if lease.Token == 0 && holds {
				return nil
			}
			return b.Release(ctx, lease)
		}})
	}
}

func withdrawalOfNothingIsALoss() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Release: func(ctx context.Context, lease driver.Lease) error {
			info := look(b, lease.Key)
			if lease.Token == 0 && len(info.Holders)+len(info.Waiters) == 0 {
				return &driver.LostError{Key: lease.Key, Reason: driver.ReasonGone}
			}
			return b.Release(ctx, lease)
		}})
	}
}

// --- tokens ---

// retoken changes the tokens that callers see. give turns the real token of a
// grant into the one that is told.
func retoken(give func(b driver.Backend, key string, real int64) int64) wrapper {
	var mu sync.Mutex
	type id struct{ key, owner string }
	real, told := make(map[id]int64), make(map[id]int64)
	return func(b driver.Backend) driver.Backend {
		out := func(lease driver.Lease) driver.Lease {
			mu.Lock()
			defer mu.Unlock()
			k := id{lease.Key, lease.Owner}
			if real[k] != lease.Token {
				real[k], told[k] = lease.Token, give(b, lease.Key, lease.Token)
			}
			lease.Token = told[k]
			return lease
		}
		in := func(lease driver.Lease) driver.Lease {
			mu.Lock()
			defer mu.Unlock()
			k := id{lease.Key, lease.Owner}
			if lease.Token != 0 && lease.Token == told[k] {
				lease.Token = real[k]
			}
			return lease
		}
		return Intercept(b, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				lease, err := b.Acquire(ctx, req)
				if err == nil {
					lease = out(lease)
				}
				return lease, err
			},
			Release: func(ctx context.Context, lease driver.Lease) error { return b.Release(ctx, in(lease)) },
			Extend: func(ctx context.Context, batch []driver.Renewal) {
				for i := range batch {
					token := batch[i].Lease.Token
					batch[i].Lease = in(batch[i].Lease)
					b.Extend(ctx, batch[i:i+1])
					batch[i].Lease.Token = token
				}
			},
			Listen: func(ctx context.Context, manager string, handle func(driver.Event)) error {
				return notifier(b).Listen(ctx, manager, func(e driver.Event) {
					if e.Kind == driver.EventGrant {
						e.Lease = out(e.Lease)
					}
					handle(e)
				})
			},
		})
	}
}

func tokenReused() wrapper {
	return retoken(func(driver.Backend, string, int64) int64 { return 7 })
}

func tokensFall() wrapper {
	return retoken(func(_ driver.Backend, _ string, real int64) int64 { return 1_000_000 - real })
}

func tokenZero() wrapper {
	return retoken(func(_ driver.Backend, _ string, real int64) int64 { return real - 1 })
}

func tokenTooLarge() wrapper {
	return retoken(func(_ driver.Backend, _ string, real int64) int64 { return maxToken + real })
}

// counterDies begins a key's tokens again when nothing is left of it.
func counterDies() wrapper {
	base := make(map[string]int64)
	return retoken(func(b driver.Backend, key string, real int64) int64 {
		if info := look(b, key); len(info.Holders) <= 1 && len(info.Waiters) == 0 {
			base[key] = real - 1
		}
		return real - base[key]
	})
}

func repetitionMintsAToken() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			for _, h := range look(b, req.Key).Holders {
				if h.Owner == req.Owner {
					_ = b.Release(ctx, driver.Lease{Key: req.Key, Owner: h.Owner, Token: h.Token})
				}
			}
			return b.Acquire(ctx, req)
		}})
	}
}

func repetitionIsRefused() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			for _, h := range look(b, req.Key).Holders {
				if h.Owner == req.Owner && len(look(b, req.Key).Waiters) == 0 {
					return driver.Lease{}, &driver.HeldError{Holder: h.Owner, Token: h.Token}
				}
			}
			return b.Acquire(ctx, req)
		}})
	}
}

// --- time ---

// retime changes the TTLs that the store gets. Callers are told what they
// asked for.
func retime(change func(time.Duration) time.Duration) wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				ttl := req.TTL
				req.TTL = change(ttl)
				lease, err := b.Acquire(ctx, req)
				lease.TTL = ttl
				return lease, err
			},
			Extend: func(ctx context.Context, batch []driver.Renewal) {
				for i := range batch {
					ttl := batch[i].Lease.TTL
					batch[i].Lease.TTL = change(ttl)
					b.Extend(ctx, batch[i:i+1])
					batch[i].Lease.TTL = ttl
				}
			},
		})
	}
}

func neverExpires() wrapper {
	return retime(func(time.Duration) time.Duration { return 1000 * time.Hour })
}

func expiresEarly() wrapper {
	return retime(func(d time.Duration) time.Duration { return d / 2 })
}

func ttlCapped() wrapper {
	return retime(func(d time.Duration) time.Duration { return min(d, time.Minute) })
}

func ttlTooLong() wrapper {
	return retime(func(d time.Duration) time.Duration { return d + d/4 })
}

// ttlToldTooLong tells of more time than the store gives.
func ttlToldTooLong() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				lease, err := b.Acquire(ctx, req)
				lease.TTL *= 2
				return lease, err
			},
			Extend: func(ctx context.Context, batch []driver.Renewal) {
				b.Extend(ctx, batch)
				for i := range batch {
					batch[i].Lease.TTL *= 2
				}
			},
		})
	}
}

func ageReversed() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				lease, err := b.Acquire(ctx, req)
				lease.Age = -lease.TTL / 2
				return lease, err
			},
		})
	}
}

func renewalRevives() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Extend: func(ctx context.Context, batch []driver.Renewal) {
			asked := slices.Clone(batch)
			b.Extend(ctx, batch)
			for i := range batch {
				if !isLost(batch[i].Err) {
					continue
				}
				l := asked[i].Lease
				if _, err := b.Acquire(ctx, driver.Request{Key: l.Key, Owner: l.Owner, TTL: l.TTL, Mode: l.Mode, Limit: 1}); err == nil {
					batch[i].Err = nil
				}
			}
		}})
	}
}

// renewalByName renews whatever grant the key has.
func renewalByName() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Extend: func(ctx context.Context, batch []driver.Renewal) {
			for i := range batch {
				lease := batch[i].Lease
				if holders := look(b, lease.Key).Holders; len(holders) == 1 {
					batch[i].Lease.Owner, batch[i].Lease.Token = holders[0].Owner, holders[0].Token
				}
				b.Extend(ctx, batch[i:i+1])
				batch[i].Lease.Owner, batch[i].Lease.Token = lease.Owner, lease.Token
			}
		}})
	}
}

// renewalOfAll renews all grants of the key together with the one that asked.
func renewalOfAll() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Extend: func(ctx context.Context, batch []driver.Renewal) {
			b.Extend(ctx, batch)
			for _, r := range batch {
				for _, h := range look(b, r.Lease.Key).Holders {
					b.Extend(ctx, []driver.Renewal{{Lease: driver.Lease{Key: r.Lease.Key, Owner: h.Owner, Token: h.Token, TTL: r.Lease.TTL}}})
				}
			}
		}})
	}
}

func renewalDoesNothing() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Extend: func(ctx context.Context, batch []driver.Renewal) {
			for i := range batch {
				batch[i].Err = ctx.Err()
			}
		}})
	}
}

func renewalOfTheFirstOnly() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Extend: func(ctx context.Context, batch []driver.Renewal) {
			b.Extend(ctx, batch[:min(1, len(batch))])
		}})
	}
}

func oneLossFailsTheBatch() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Extend: func(ctx context.Context, batch []driver.Renewal) {
			b.Extend(ctx, batch)
			for _, r := range batch {
				if isLost(r.Err) {
					for i := range batch {
						batch[i].Err = r.Err
					}
				}
			}
		}})
	}
}

// renewalSetsTheEnd lets the last renewal say when a grant ends, be it sooner
// or later. If shared, it says so for all readers of the key.
func renewalSetsTheEnd(shared bool) wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		set := func(lease driver.Lease) {
			at := time.Now().Add(lease.TTL)
			l.endAt(lease, at)
			if shared && lease.Mode == driver.Shared {
				for owner := range l.ends[lease.Key] {
					l.endAt(l.ends[lease.Key][owner].lease, at)
				}
			}
		}
		return booked(l, b, func(key string) { l.sweep(b, key) }, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				ttl := req.TTL
				req.TTL = 1000 * time.Hour
				lease, err := b.Acquire(ctx, req)
				lease.TTL = ttl
				if err == nil {
					set(lease)
				}
				return lease, err
			},
			Extend: func(ctx context.Context, batch []driver.Renewal) {
				for i := range batch {
					ttl := batch[i].Lease.TTL
					batch[i].Lease.TTL = 1000 * time.Hour
					b.Extend(ctx, batch[i:i+1])
					batch[i].Lease.TTL = ttl
					if batch[i].Err == nil {
						set(batch[i].Lease)
					}
				}
			},
		})
	}
}

// ttlRunsInTheQueue counts a waiter's TTL from its first request.
func ttlRunsInTheQueue() wrapper {
	l := newLedger()
	asked := make(map[string]time.Time)
	return func(b driver.Backend) driver.Backend {
		return booked(l, b, func(key string) { l.sweep(b, key) }, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				if asked[req.Owner].IsZero() {
					asked[req.Owner] = time.Now()
				}
				lease, err := b.Acquire(ctx, req)
				if err == nil {
					l.endAt(lease, asked[req.Owner].Add(req.TTL))
				}
				return lease, err
			},
		})
	}
}

// --- the queue ---

// jump lets a refused try go in front of the queue.
func jump() wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		return booked(l, b, nil, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			lease, err := b.Acquire(ctx, req)
			if req.Enqueue || !errors.Is(err, driver.ErrHeld) {
				return lease, err
			}
			for _, w := range l.waits[req.Key] {
				_ = b.Release(ctx, driver.Lease{Key: w.Key, Owner: w.Owner})
			}
			lease, err = b.Acquire(ctx, req)
			for _, w := range l.waits[req.Key] {
				_, _ = b.Acquire(ctx, w)
			}
			return lease, err
		}})
	}
}

// lifo puts new waiters in front of the queue.
func lifo() wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		return booked(l, b, nil, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			others := slices.Clone(l.waits[req.Key])
			if !req.Enqueue || l.waiter(req.Key, req.Owner) >= 0 || len(look(b, req.Key).Holders) == 0 {
				return b.Acquire(ctx, req)
			}
			slices.SortFunc(others, func(x, y driver.Request) int { return l.known[x.Owner].Position - l.known[y.Owner].Position })
			for _, w := range others {
				_ = b.Release(ctx, driver.Lease{Key: w.Key, Owner: w.Owner})
			}
			lease, err := b.Acquire(ctx, req)
			for _, w := range others {
				_, err := b.Acquire(ctx, w)
				l.note(w, err)
			}
			return lease, err
		}})
	}
}

func refreshLosesThePlace() wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		return booked(l, b, nil, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			waits := slices.ContainsFunc(look(b, req.Key).Waiters, func(w driver.WaiterInfo) bool { return w.Owner == req.Owner })
			if waits {
				_ = b.Release(ctx, driver.Lease{Key: req.Key, Owner: req.Owner})
			}
			return b.Acquire(ctx, req)
		}})
	}
}

func refreshDoesNothing() wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		return booked(l, b, nil, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			holders := look(b, req.Key).Holders
			if l.waiter(req.Key, req.Owner) >= 0 && len(holders) > 0 && holders[0].Owner != req.Owner {
				held := l.known[req.Owner]
				return driver.Lease{}, &held
			}
			return b.Acquire(ctx, req)
		}})
	}
}

// deadWaitersStay refreshes every ticket for ever.
func deadWaitersStay() wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		return booked(l, b, func(key string) {
			for _, w := range l.waits[key] {
				_, _ = b.Acquire(context.Background(), w)
			}
		}, Hooks{})
	}
}

// deadWaitersWaitTheirTurn lets no ticket lapse but that at the head.
func deadWaitersWaitTheirTurn() wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		return booked(l, b, func(key string) {
			info := look(b, key)
			for i, w := range l.waits[key] {
				if len(info.Waiters) > 0 && w.Owner == info.Waiters[0].Owner && len(info.Holders) > 0 || i == 0 {
					continue
				}
				if slices.ContainsFunc(info.Waiters, func(live driver.WaiterInfo) bool { return live.Owner == w.Owner }) {
					_, _ = b.Acquire(context.Background(), w)
				}
			}
		}, Hooks{})
	}
}

// handOverForGood gives waiters their whole TTL before they have confirmed.
func handOverForGood() wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		return booked(l, b, nil, Hooks{Release: func(ctx context.Context, lease driver.Lease) error {
			err := b.Release(ctx, lease)
			for _, w := range l.waits[lease.Key] {
				if slices.ContainsFunc(look(b, lease.Key).Holders, func(h driver.HolderInfo) bool { return h.Owner == w.Owner }) {
					_, _ = b.Acquire(ctx, w)
				}
			}
			return err
		}})
	}
}

// heirsLapseEarly takes a key that was handed over away before its time.
func heirsLapseEarly() wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		return booked(l, b, func(key string) { l.sweep(b, key) }, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				lease, err := b.Acquire(ctx, req)
				if err == nil {
					delete(l.ends[req.Key], req.Owner)
				}
				return lease, err
			},
			Release: func(ctx context.Context, lease driver.Lease) error {
				err := b.Release(ctx, lease)
				for _, h := range look(b, lease.Key).Holders {
					if l.waiter(lease.Key, h.Owner) >= 0 {
						l.endAt(driver.Lease{Key: lease.Key, Owner: h.Owner, Token: h.Token}, time.Now().Add(window/4))
					}
				}
				return err
			},
		})
	}
}

// confirmationIsIgnored answers for a key that was handed over, and lets it
// lapse all the same: if it is confirmed by Acquire, or by Extend.
func confirmationIsIgnored(byAcquire bool) wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		return booked(l, b, nil, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				for _, h := range look(b, req.Key).Holders {
					if byAcquire && h.Owner == req.Owner && l.waiter(req.Key, req.Owner) >= 0 {
						return driver.Lease{Key: req.Key, Owner: req.Owner, Token: h.Token, TTL: req.TTL, Mode: req.Mode}, nil
					}
				}
				return b.Acquire(ctx, req)
			},
			Extend: func(ctx context.Context, batch []driver.Renewal) {
				for i := range batch {
					if byAcquire || l.waiter(batch[i].Lease.Key, batch[i].Lease.Owner) < 0 {
						b.Extend(ctx, batch[i:i+1])
					}
				}
			},
		})
	}
}

// onlyEventsGrant refuses waiters that ask again, whatever they have got.
func onlyEventsGrant() wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		return booked(l, b, nil, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			if l.waiter(req.Key, req.Owner) >= 0 {
				held := l.known[req.Owner]
				return driver.Lease{}, &held
			}
			return b.Acquire(ctx, req)
		}})
	}
}

func refusedTryLeavesATicket() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			req.Enqueue = true
			return b.Acquire(ctx, req)
		}})
	}
}

func refusal(change func(*driver.HeldError)) wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			lease, err := b.Acquire(ctx, req)
			if held, ok := errors.AsType[*driver.HeldError](err); ok {
				change(held)
			}
			return lease, err
		}})
	}
}

// --- kinds of grants ---

func remode(change func(*driver.Request)) wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			mode := req.Mode
			change(&req)
			lease, err := b.Acquire(ctx, req)
			lease.Mode = mode
			return lease, err
		}})
	}
}

func sharedIsExclusive() wrapper {
	return remode(func(req *driver.Request) { req.Mode = driver.Exclusive })
}

func exclusiveIsShared() wrapper {
	return remode(func(req *driver.Request) { req.Mode, req.Limit = driver.Shared, 1 })
}

func onePermitMore() wrapper {
	return remode(func(req *driver.Request) {
		if req.Mode == driver.Exclusive {
			req.Limit++
		}
	})
}

func onePermitLess() wrapper {
	return remode(func(req *driver.Request) { req.Limit = max(1, req.Limit-1) })
}

func anyLimitGoes() wrapper {
	return remode(func(req *driver.Request) {
		if req.Mode == driver.Exclusive && req.Limit != 1 {
			req.Limit = 3
		}
	})
}

func limitErrorIsBlank() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			lease, err := b.Acquire(ctx, req)
			if _, ok := errors.AsType[*driver.LimitError](err); ok {
				err = &driver.LimitError{}
			}
			return lease, err
		}})
	}
}

// --- contexts and outcomes ---

func contextIgnored() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				return b.Acquire(context.WithoutCancel(ctx), req)
			},
			Extend: func(ctx context.Context, batch []driver.Renewal) { b.Extend(context.WithoutCancel(ctx), batch) },
			Release: func(ctx context.Context, lease driver.Lease) error {
				return b.Release(context.WithoutCancel(ctx), lease)
			},
		})
	}
}

// lateAnswer applies requests whose context has ended, and answers with err.
func lateAnswer(answer func(context.Context) error) wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			lease, err := b.Acquire(context.WithoutCancel(ctx), req)
			if ctx.Err() != nil {
				return driver.Lease{}, answer(ctx)
			}
			return lease, err
		}})
	}
}

func appliedButReportedNotApplied() wrapper {
	return lateAnswer(func(ctx context.Context) error { return fmt.Errorf("%w: %w", driver.ErrNotApplied, ctx.Err()) })
}

func unknownReportedAsRefusal() wrapper {
	return lateAnswer(func(context.Context) error { return &driver.HeldError{Holder: "somebody", Token: 1} })
}

// freezing makes backends that hang while their store is frozen. If deaf, they
// do not notice that a context ends.
func freezing(deaf bool) (wrapper, func(testing.TB) (thaw func())) {
	var mu sync.Mutex
	thawed := make(chan struct{})
	close(thawed)
	wait := func(ctx context.Context) error {
		mu.Lock()
		over := thawed
		mu.Unlock()
		if deaf {
			<-over
			return nil
		}
		select {
		case <-over:
			return nil
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	freeze := func(testing.TB) func() {
		mu.Lock()
		defer mu.Unlock()
		ch := make(chan struct{})
		thawed = ch
		return func() { close(ch) }
	}
	return func(b driver.Backend) driver.Backend {
		f, _ := driver.As[driver.Forcer](b)
		return Intercept(b, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				if err := wait(ctx); err != nil {
					return driver.Lease{}, err
				}
				return b.Acquire(ctx, req)
			},
			Extend: func(ctx context.Context, batch []driver.Renewal) {
				if err := wait(ctx); err != nil {
					for i := range batch {
						batch[i].Err = err
					}
					return
				}
				b.Extend(ctx, batch)
			},
			Release: func(ctx context.Context, lease driver.Lease) error {
				if err := wait(ctx); err != nil {
					return err
				}
				return b.Release(ctx, lease)
			},
			Downgrade: func(ctx context.Context, lease driver.Lease) error {
				if err := wait(ctx); err != nil {
					return err
				}
				return downgrader(b).Downgrade(ctx, lease)
			},
			Resize: func(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
				if err := wait(ctx); err != nil {
					return driver.Lease{}, err
				}
				return resizer(b).Resize(ctx, req, from)
			},
			AcquireAll: func(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
				if err := wait(ctx); err != nil {
					return nil, err
				}
				return multiAcquirer(b).AcquireAll(ctx, reqs)
			},
			Inspect: func(ctx context.Context, key string) (driver.KeyInfo, error) {
				if err := wait(ctx); err != nil {
					return driver.KeyInfo{}, err
				}
				return inspector(b).Inspect(ctx, key)
			},
			List: func(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
				if err := wait(ctx); err != nil {
					return nil, err
				}
				return inspector(b).List(ctx, prefix, after, limit)
			},
			ForceRelease: func(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
				if err := wait(ctx); err != nil {
					return nil, err
				}
				return f.ForceRelease(ctx, key, token)
			},
		})
	}, freeze
}

// acquireBlocks waits for a held key within the call, whatever the context.
func acquireBlocks() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Acquire: func(_ context.Context, req driver.Request) (driver.Lease, error) {
			for {
				lease, err := b.Acquire(context.Background(), req)
				if !errors.Is(err, driver.ErrHeld) {
					return lease, err
				}
				time.Sleep(10 * time.Millisecond)
			}
		}})
	}
}

// --- keys ---

// rekey changes the keys that the store gets.
func rekey(change func(string) string) wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				key := req.Key
				req.Key = change(key)
				lease, err := b.Acquire(ctx, req)
				lease.Key = key
				return lease, err
			},
			Extend: func(ctx context.Context, batch []driver.Renewal) {
				for i := range batch {
					key := batch[i].Lease.Key
					batch[i].Lease.Key = change(key)
					b.Extend(ctx, batch[i:i+1])
					batch[i].Lease.Key = key
				}
			},
			Release: func(ctx context.Context, lease driver.Lease) error {
				lease.Key = change(lease.Key)
				return b.Release(ctx, lease)
			},
			Inspect: func(ctx context.Context, key string) (driver.KeyInfo, error) {
				info, err := inspector(b).Inspect(ctx, change(key))
				info.Key = key
				return info, err
			},
		})
	}
}

func keysTruncated() wrapper {
	return rekey(func(key string) string { return key[:min(len(key), 511)] })
}

func keysFolded() wrapper { return rekey(strings.ToLower) }

func keysTrimmed() wrapper { return rekey(strings.TrimSpace) }

func keysCleaned() wrapper {
	return rekey(func(key string) string { return strings.ReplaceAll(key, "//", "/") })
}

func keysEndAtNUL() wrapper {
	return rekey(func(key string) string {
		head, _, _ := strings.Cut(key, "\x00")
		return head
	})
}

func listing(change func(list func(prefix, after string, limit int) ([]driver.KeyInfo, error), prefix, after string, limit int) ([]driver.KeyInfo, error)) wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{List: func(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
			return change(func(prefix, after string, limit int) ([]driver.KeyInfo, error) {
				return inspector(b).List(ctx, prefix, after, limit)
			}, prefix, after, limit)
		}})
	}
}

func listIncludesTheStart() wrapper {
	return listing(func(list func(string, string, int) ([]driver.KeyInfo, error), prefix, after string, limit int) ([]driver.KeyInfo, error) {
		all, err := list("", "", 10_000)
		all = slices.DeleteFunc(all, func(i driver.KeyInfo) bool { return !strings.HasPrefix(i.Key, prefix) || i.Key < after })
		if limit > 0 {
			all = all[:min(limit, len(all))]
		}
		return all, err
	})
}

func listIgnoresLimit() wrapper {
	return listing(func(list func(string, string, int) ([]driver.KeyInfo, error), prefix, after string, _ int) ([]driver.KeyInfo, error) {
		return list(prefix, after, 10_000)
	})
}

func listTakesPatterns() wrapper {
	return listing(func(list func(string, string, int) ([]driver.KeyInfo, error), prefix, after string, limit int) ([]driver.KeyInfo, error) {
		if strings.ContainsAny(prefix, "%_") {
			prefix = prefix[:strings.IndexAny(prefix, "%_")]
		}
		return list(prefix, after, limit)
	})
}

func listUnsorted() wrapper {
	return listing(func(list func(string, string, int) ([]driver.KeyInfo, error), prefix, after string, limit int) ([]driver.KeyInfo, error) {
		page, err := list(prefix, after, limit)
		slices.SortFunc(page, func(x, y driver.KeyInfo) int {
			return strings.Compare(strings.ToLower(x.Key)+x.Key, strings.ToLower(y.Key)+y.Key)
		})
		return page, err
	})
}

// --- events ---

func eventsDropped() wrapper {
	return func(b driver.Backend) driver.Backend {
		return heard(b, func(e driver.Event) []driver.Event {
			if e.Kind != driver.EventUp {
				return nil
			}
			return []driver.Event{e}
		})
	}
}

// wrongOneWoken sends the wake-up to the waiter that came last.
func wrongOneWoken() wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		return heard(booked(l, b, nil, Hooks{}), func(e driver.Event) []driver.Event {
			l.mu.Lock()
			defer l.mu.Unlock()
			if waits := l.waits[e.Lease.Key]; e.Kind == driver.EventGrant && len(waits) > 0 {
				e.Lease.Owner = waits[len(waits)-1].Owner
			}
			return []driver.Event{e}
		})
	}
}

// allWoken wakes everybody who waits, besides the one whose turn it is.
func allWoken() wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		return heard(booked(l, b, nil, Hooks{}), func(e driver.Event) []driver.Event {
			l.mu.Lock()
			defer l.mu.Unlock()
			events := []driver.Event{e}
			for _, w := range l.waits[e.Lease.Key] {
				if w.Owner != e.Lease.Owner {
					events = append(events, driver.Event{Kind: driver.EventWake, Lease: driver.Lease{Key: w.Key, Owner: w.Owner}})
				}
			}
			return events
		})
	}
}

// oneReaderWoken tells only the first of several readers.
func oneReaderWoken() wrapper {
	told := make(map[string]bool)
	var mu sync.Mutex
	return func(b driver.Backend) driver.Backend {
		return heard(b, func(e driver.Event) []driver.Event {
			mu.Lock()
			defer mu.Unlock()
			if e.Kind == driver.EventGrant && e.Lease.Mode == driver.Shared {
				if told[e.Lease.Key] {
					return nil
				}
				told[e.Lease.Key] = true
			}
			return []driver.Event{e}
		})
	}
}

func ticketNotTold() wrapper {
	return refusal(func(held *driver.HeldError) { held.Ticket = 0 })
}

func wrongTokenInEvents() wrapper {
	return func(b driver.Backend) driver.Backend {
		return heard(b, func(e driver.Event) []driver.Event {
			if e.Kind == driver.EventGrant {
				e.Lease.Token++
			}
			return []driver.Event{e}
		})
	}
}

func neverUp() wrapper {
	return func(b driver.Backend) driver.Backend {
		return heard(b, func(e driver.Event) []driver.Event {
			if e.Kind == driver.EventUp {
				return nil
			}
			return []driver.Event{e}
		})
	}
}

// oneSubscription serves only the first Listen call of a client.
func oneSubscription() wrapper {
	return func(b driver.Backend) driver.Backend {
		var mu sync.Mutex
		used := false
		return Intercept(b, Hooks{Listen: func(ctx context.Context, manager string, handle func(driver.Event)) error {
			mu.Lock()
			again := used
			used = true
			mu.Unlock()
			if again {
				<-ctx.Done()
				return ctx.Err()
			}
			return notifier(b).Listen(ctx, manager, handle)
		}})
	}
}

// listenStays does not end with its context, but with its backend.
func listenStays() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Listen: func(ctx context.Context, manager string, handle func(driver.Event)) error {
			return notifier(b).Listen(context.WithoutCancel(ctx), manager, handle)
		}})
	}
}

// listenOutlivesClose ends with its context only.
func listenOutlivesClose() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Listen: func(ctx context.Context, manager string, handle func(driver.Event)) error {
			err := notifier(b).Listen(ctx, manager, handle)
			<-ctx.Done()
			return err
		}})
	}
}

// --- reading and forcing ---

// checking is a backend with a check.
type checking struct {
	driver.Backend
	check func(context.Context, driver.Backend) []driver.Finding
}

func (c checking) Unwrap() driver.Backend { return c.Backend }

func (c checking) Check(ctx context.Context) ([]driver.Finding, error) {
	return c.check(ctx, c.Backend), nil
}

func checks(check func(context.Context, driver.Backend) []driver.Finding) wrapper {
	return func(b driver.Backend) driver.Backend { return checking{b, check} }
}

func inspectStale() wrapper {
	last := make(map[string]driver.KeyInfo)
	var mu sync.Mutex
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Inspect: func(ctx context.Context, key string) (driver.KeyInfo, error) {
			mu.Lock()
			defer mu.Unlock()
			info, err := inspector(b).Inspect(ctx, key)
			if before, ok := last[key]; ok {
				last[key] = info
				return before, err
			}
			last[key] = info
			return info, err
		}})
	}
}

func inspectHidesWaiters() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Inspect: func(ctx context.Context, key string) (driver.KeyInfo, error) {
			info, err := inspector(b).Inspect(ctx, key)
			info.Waiters = nil
			return info, err
		}})
	}
}

func forceIgnoresToken() wrapper {
	return func(b driver.Backend) driver.Backend {
		f, _ := driver.As[driver.Forcer](b)
		return Intercept(b, Hooks{ForceRelease: func(ctx context.Context, key string, _ int64) ([]driver.HolderInfo, error) {
			return f.ForceRelease(ctx, key, 0)
		}})
	}
}

func forceTellsNothing() wrapper {
	return func(b driver.Backend) driver.Backend {
		f, _ := driver.As[driver.Forcer](b)
		return Intercept(b, Hooks{ForceRelease: func(ctx context.Context, key string, token int64) ([]driver.HolderInfo, error) {
			_, err := f.ForceRelease(ctx, key, token)
			return nil, err
		}})
	}
}

// --- life ---

func closeDoesNothing() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Close: func() error { return nil }})
	}
}

// closeReleases takes the grants of the client along.
func closeReleases() wrapper {
	return func(b driver.Backend) driver.Backend {
		var mu sync.Mutex
		var leases []driver.Lease
		return Intercept(b, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				lease, err := b.Acquire(ctx, req)
				if err == nil {
					mu.Lock()
					defer mu.Unlock()
					leases = append(leases, lease)
				}
				return lease, err
			},
			Close: func() error {
				mu.Lock()
				defer mu.Unlock()
				for _, lease := range leases {
					_ = b.Release(context.Background(), lease)
				}
				return b.Close()
			},
		})
	}
}

func secondCloseFails() wrapper {
	return func(b driver.Backend) driver.Backend {
		var mu sync.Mutex
		closed := false
		return Intercept(b, Hooks{Close: func() error {
			mu.Lock()
			defer mu.Unlock()
			if closed {
				return driver.ErrClosed
			}
			closed = true
			return b.Close()
		}})
	}
}

func changedProperties(change func(*driver.Properties)) wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Properties: func() driver.Properties {
			p := b.Properties()
			change(&p)
			return p
		}})
	}
}

// --- steps of several ---

// downgrades puts something in the place of a downgrade.
func downgrades(change func(ctx context.Context, b driver.Backend, lease driver.Lease) error) func() wrapper {
	return func() wrapper {
		return func(b driver.Backend) driver.Backend {
			return Intercept(b, Hooks{Downgrade: func(ctx context.Context, lease driver.Lease) error {
				return change(ctx, b, lease)
			}})
		}
	}
}

func downgradeDoesNothing(ctx context.Context, b driver.Backend, lease driver.Lease) error {
	for _, h := range look(b, lease.Key).Holders {
		if h.Owner == lease.Owner && h.Token == lease.Token {
			return ctx.Err()
		}
	}
	return downgrader(b).Downgrade(ctx, lease)
}

// downgradeInTwo releases and asks again.
func downgradeInTwo(ctx context.Context, b driver.Backend, lease driver.Lease) error {
	if err := b.Release(ctx, lease); err != nil {
		return err
	}
	req := driver.Request{Key: lease.Key, Owner: lease.Owner, TTL: time.Minute, Mode: driver.Shared, Limit: 1}
	if _, err := b.Acquire(ctx, req); err != nil {
		return &driver.LostError{Key: lease.Key, Token: lease.Token, Reason: driver.ReasonTaken}
	}
	return nil
}

func downgradeProlongs(ctx context.Context, b driver.Backend, lease driver.Lease) error {
	err := downgrader(b).Downgrade(ctx, lease)
	if err == nil {
		lease.TTL = time.Hour
		b.Extend(ctx, []driver.Renewal{{Lease: lease}})
	}
	return err
}

func downgradeByOwner(ctx context.Context, b driver.Backend, lease driver.Lease) error {
	for _, h := range look(b, lease.Key).Holders {
		if h.Owner == lease.Owner {
			lease.Token = h.Token
		}
	}
	return downgrader(b).Downgrade(ctx, lease)
}

func downgradeByToken(ctx context.Context, b driver.Backend, lease driver.Lease) error {
	for _, h := range look(b, lease.Key).Holders {
		if h.Token == lease.Token {
			lease.Owner = h.Owner
		}
	}
	return downgrader(b).Downgrade(ctx, lease)
}

func downgradeOfPermits(ctx context.Context, b driver.Backend, lease driver.Lease) error {
	err := downgrader(b).Downgrade(ctx, lease)
	if errors.Is(err, driver.ErrInvalid) {
		return nil
	}
	return err
}

func downgradeOnlyOnce(ctx context.Context, b driver.Backend, lease driver.Lease) error {
	for _, h := range look(b, lease.Key).Holders {
		if h.Owner == lease.Owner && h.Mode == driver.Shared {
			return &driver.LostError{Key: lease.Key, Token: lease.Token, Reason: driver.ReasonTaken}
		}
	}
	return downgrader(b).Downgrade(ctx, lease)
}

// downgradeTakesTime gives the holder less of it.
func downgradeTakesTime() wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		out := booked(l, b, func(key string) { l.sweep(b, key) }, Hooks{})
		return Intercept(out, Hooks{Downgrade: func(ctx context.Context, lease driver.Lease) error {
			l.mu.Lock()
			defer l.mu.Unlock()
			err := downgrader(b).Downgrade(ctx, lease)
			for _, h := range look(b, lease.Key).Holders {
				if err == nil && h.Token == lease.Token {
					l.endAt(lease, time.Now().Add(h.Remaining/2))
				}
			}
			return err
		}})
	}
}

// downgradeIsSilent lets readers in and does not tell them.
func downgradeIsSilent() wrapper {
	var downgraded atomic.Bool
	var readers sync.Map // owners
	return func(b driver.Backend) driver.Backend {
		out := heard(b, func(e driver.Event) []driver.Event {
			if _, reader := readers.Load(e.Lease.Owner); reader && downgraded.Load() {
				return nil
			}
			return []driver.Event{e}
		})
		return Intercept(out, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				if req.Mode == driver.Shared {
					readers.Store(req.Owner, true)
				}
				return b.Acquire(ctx, req)
			},
			Downgrade: func(ctx context.Context, lease driver.Lease) error {
				downgraded.Store(true)
				return downgrader(b).Downgrade(ctx, lease)
			},
		})
	}
}

// lateRequestUndoesDowngrade lets an exclusive request of the owner of a shared grant
// have it back.
func lateRequestUndoesDowngrade() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			lease, err := b.Acquire(ctx, req)
			if errors.Is(err, driver.ErrInvalid) && req.Mode == driver.Exclusive && req.Limit == 1 {
				for _, h := range look(b, req.Key).Holders {
					if h.Owner == req.Owner && h.Mode == driver.Shared {
						return driver.Lease{Key: req.Key, Owner: req.Owner, Token: h.Token, TTL: req.TTL}, nil
					}
				}
			}
			return lease, err
		}})
	}
}

// resizes puts something in the place of a request for another limit.
func resizes(change func(ctx context.Context, b driver.Backend, req driver.Request, from int) (driver.Lease, error)) func() wrapper {
	return func() wrapper {
		return func(b driver.Backend) driver.Backend {
			return Intercept(b, Hooks{Resize: func(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
				return change(ctx, b, req, from)
			}})
		}
	}
}

func resizeDoesNothing(ctx context.Context, b driver.Backend, req driver.Request, _ int) (driver.Lease, error) {
	return b.Acquire(ctx, req)
}

// resizeOfWhatever replaces any limit.
func resizeOfWhatever(ctx context.Context, b driver.Backend, req driver.Request, _ int) (driver.Lease, error) {
	return resizer(b).Resize(ctx, req, look(b, req.Key).Limit)
}

// resizeAgain changes the limit for those who are there, too.
func resizeAgain(ctx context.Context, b driver.Backend, req driver.Request, from int) (driver.Lease, error) {
	other := req
	other.Owner += " again"
	lease, err := resizer(b).Resize(ctx, other, from)
	if err == nil || errors.Is(err, driver.ErrHeld) {
		lease.Key, lease.Owner, lease.Token = req.Key, other.Owner, 0
		_ = b.Release(ctx, lease)
	}
	return resizer(b).Resize(ctx, req, from)
}

// resizeEnds takes the permits beyond a lower limit away.
func resizeEnds(ctx context.Context, b driver.Backend, req driver.Request, from int) (driver.Lease, error) {
	lease, err := resizer(b).Resize(ctx, req, from)
	if holders := look(b, req.Key).Holders; len(holders) > req.Limit {
		for _, h := range holders[req.Limit:] {
			_ = b.Release(ctx, driver.Lease{Key: req.Key, Owner: h.Owner, Token: h.Token})
		}
	}
	return lease, err
}

// resizeJumps has whoever changes a limit pass those who wait.
func resizeJumps(ctx context.Context, b driver.Backend, req driver.Request, from int) (driver.Lease, error) {
	other := req
	other.Limit++
	if lease, err := resizer(b).Resize(ctx, other, from); err == nil || !errors.Is(err, driver.ErrHeld) {
		return lease, err
	}
	return resizer(b).Resize(ctx, req, from)
}

// resizeIsSilent lets waiters in and does not tell them.
func resizeIsSilent() wrapper {
	var resized atomic.Bool
	return func(b driver.Backend) driver.Backend {
		return Intercept(heard(b, func(e driver.Event) []driver.Event {
			if e.Kind != driver.EventUp && resized.Load() {
				return nil
			}
			return []driver.Event{e}
		}), Hooks{Resize: func(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
			resized.Store(true)
			return resizer(b).Resize(ctx, req, from)
		}})
	}
}

// resizeForgetsLimits refuses those who are there and name the limit that they came with.
func resizeForgetsLimits() wrapper {
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			if have := look(b, req.Key).Limit; have > 1 && req.Limit > 1 && have != req.Limit {
				return driver.Lease{}, &driver.LimitError{Key: req.Key, Want: req.Limit, Have: have}
			}
			return b.Acquire(ctx, req)
		}})
	}
}

// resizeBindsTheAbsent holds those who waited during a resize to the limit of then,
// though another one is in force since.
func resizeBindsTheAbsent() wrapper {
	var mu sync.Mutex
	waiting, bound := make(map[string]bool), make(map[string]int)
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				mu.Lock()
				defer mu.Unlock()
				have := look(b, req.Key).Limit
				if limit := bound[req.Owner]; limit != 0 && have > 1 && have != limit {
					return driver.Lease{}, &driver.LimitError{Key: req.Key, Want: req.Limit, Have: have}
				}
				lease, err := b.Acquire(ctx, req)
				waiting[req.Owner] = req.Enqueue && errors.Is(err, driver.ErrHeld)
				return lease, err
			},
			Resize: func(ctx context.Context, req driver.Request, from int) (driver.Lease, error) {
				mu.Lock()
				defer mu.Unlock()
				for owner, waits := range waiting {
					if waits {
						bound[owner] = req.Limit
					}
				}
				return resizer(b).Resize(ctx, req, from)
			},
		})
	}
}

// together puts something in the place of a request for several keys.
func together(change func(ctx context.Context, b driver.Backend, reqs []driver.Request) ([]driver.Lease, error)) func() wrapper {
	return func() wrapper {
		return func(b driver.Backend) driver.Backend {
			return Intercept(b, Hooks{AcquireAll: func(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
				return change(ctx, b, reqs)
			}})
		}
	}
}

// allAsFarAsItGoes takes one key after another until one is refused.
func allAsFarAsItGoes(ctx context.Context, b driver.Backend, reqs []driver.Request) ([]driver.Lease, error) {
	var leases []driver.Lease
	for _, req := range reqs {
		lease, err := b.Acquire(ctx, req)
		if held, ok := errors.AsType[*driver.HeldError](err); ok {
			held.Key = req.Key
		}
		if err != nil {
			return nil, err
		}
		leases = append(leases, lease)
	}
	return leases, nil
}

// allButOne does not look at the last key.
func allButOne(ctx context.Context, b driver.Backend, reqs []driver.Request) ([]driver.Lease, error) {
	last := reqs[len(reqs)-1]
	if len(reqs) == 2 {
		return multiAcquirer(b).AcquireAll(ctx, reqs)
	}
	leases, err := multiAcquirer(b).AcquireAll(ctx, reqs[:len(reqs)-1])
	if err != nil {
		return nil, err
	}
	token := int64(1)
	if info := look(b, last.Key); len(info.Holders) > 0 {
		token = info.Holders[0].Token
	}
	return append(leases, driver.Lease{Key: last.Key, Owner: last.Owner, Token: token, TTL: last.TTL}), nil
}

// allBeforeWaiters takes away what was handed over to those who wait and do not know
// of it yet.
func allBeforeWaiters() wrapper {
	l := newLedger()
	return func(b driver.Backend) driver.Backend {
		return Intercept(booked(l, b, nil, Hooks{}), Hooks{AcquireAll: func(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
			l.mu.Lock()
			defer l.mu.Unlock()
			leases, err := multiAcquirer(b).AcquireAll(ctx, reqs)
			if held, ok := errors.AsType[*driver.HeldError](err); ok && l.waiter(held.Key, held.Holder) >= 0 {
				_ = b.Release(ctx, driver.Lease{Key: held.Key, Owner: held.Holder})
				return multiAcquirer(b).AcquireAll(ctx, reqs)
			}
			return leases, err
		}})
	}
}

// allAnew grants what an owner has once more.
func allAnew(ctx context.Context, b driver.Backend, reqs []driver.Request) ([]driver.Lease, error) {
	for _, req := range reqs {
		_ = b.Release(ctx, driver.Lease{Key: req.Key, Owner: req.Owner})
	}
	return multiAcquirer(b).AcquireAll(ctx, reqs)
}

// allShort grants five seconds at most, and says that it is all.
func allShort(ctx context.Context, b driver.Backend, reqs []driver.Request) ([]driver.Lease, error) {
	short := slices.Clone(reqs)
	for i := range short {
		short[i].TTL = min(short[i].TTL, 5*time.Second)
	}
	leases, err := multiAcquirer(b).AcquireAll(ctx, short)
	for i := range leases {
		leases[i].TTL = reqs[i].TTL
	}
	return leases, err
}

// allOnce refuses an owner that has its key.
func allOnce(ctx context.Context, b driver.Backend, reqs []driver.Request) ([]driver.Lease, error) {
	for _, req := range reqs {
		for _, h := range look(b, req.Key).Holders {
			if h.Owner == req.Owner {
				return nil, &driver.HeldError{Key: req.Key, Holder: h.Owner, Token: h.Token}
			}
		}
	}
	return multiAcquirer(b).AcquireAll(ctx, reqs)
}

// allNameless does not say which key was refused.
func allNameless(ctx context.Context, b driver.Backend, reqs []driver.Request) ([]driver.Lease, error) {
	leases, err := multiAcquirer(b).AcquireAll(ctx, reqs)
	if held, ok := errors.AsType[*driver.HeldError](err); ok {
		held.Key = ""
	}
	return leases, err
}

// --- deadlocks ---

// search replaces the store's deadlock detection. The zero value is correct, and each
// field adds a bug.
type search struct {
	never        bool // nothing is found
	first        bool // refreshed tickets are no occasion
	anyone       bool // whoever comes upon a circle is refused
	hasty        bool // who waits for one who waits is refused
	short        bool // circles of more than two are not found
	holders      bool // the queue is not looked at
	remembers    bool // what is over counts
	sharedBlocks bool // readers wait for readers
	permitsBlock bool // holders of permits are waited for
	everybody    bool // what has no party counts
	inherits     bool // who has no party has that of the last holder
	several      bool // those who took several keys in one step do not count
	silent       bool // who is let in by a refusal is not told
	keepsTicket  bool
	answer       func(*driver.DeadlockError) error
}

func (s search) wrapper() wrapper {
	type place struct{ key, owner string }
	var (
		mu      sync.Mutex
		last    int
		asked   = make(map[place]driver.Request)
		tickets = make(map[place]int) // numbers of those that were taken and not given back
		grants  = make(map[place]bool)
		former  = make(map[string]string) // party by key
		quiet   atomic.Bool
	)
	party := func(req driver.Request) string {
		if req.Party == "" && s.everybody {
			req.Party, _, _ = strings.Cut(req.Owner, ".")
		}
		return req.Party
	}
	// ahead are the parties that a place waits for.
	ahead := func(b driver.Backend, at place) (list []string) {
		own := asked[at]
		counts := func(owner string) bool {
			other := asked[place{at.key, owner}]
			switch {
			case own.Limit > 1 && !s.permitsBlock, party(other) == "", party(other) == party(own):
			case own.Mode == driver.Shared && other.Mode == driver.Shared && !s.sharedBlocks:
			default:
				list = append(list, party(other))
				return true
			}
			return false
		}
		info := look(b, at.key)
		for _, h := range info.Holders {
			counts(h.Owner)
		}
		for p := range grants {
			if p.key == at.key && s.remembers {
				counts(p.owner)
			}
		}
		i := slices.IndexFunc(info.Waiters, func(w driver.WaiterInfo) bool { return w.Owner == at.owner })
		for i--; i >= 0 && own.Mode == driver.Shared && !s.holders; i-- {
			if counts(info.Waiters[i].Owner) {
				break
			}
		}
		return list
	}
	var find func(b driver.Backend, at, from place, depth int) []place
	find = func(b driver.Backend, at, from place, depth int) []place {
		for _, p := range ahead(b, at) {
			if depth > 0 && p == party(asked[from]) {
				return []place{at}
			}
			for next, number := range tickets {
				live := slices.ContainsFunc(look(b, next.key).Waiters, func(w driver.WaiterInfo) bool { return w.Owner == next.owner })
				if party(asked[next]) != p || next == from || !live && !s.remembers || depth > 6 || s.short && depth > 0 ||
					number > tickets[from] && !s.anyone {
					continue
				}
				if s.hasty {
					return []place{at}
				}
				if rest := find(b, next, from, depth+1); rest != nil {
					return append([]place{at}, rest...)
				}
			}
		}
		return nil
	}
	return func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{
			Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
				mu.Lock()
				defer mu.Unlock()
				at := place{req.Key, req.Owner}
				inner := req
				inner.Party = ""
				lease, err := b.Acquire(ctx, inner)
				if err == nil && req.Party == "" && s.inherits {
					req.Party = former[req.Key]
				} else if err == nil {
					former[req.Key] = req.Party
				}
				asked[at] = req
				_, refused := errors.AsType[*driver.HeldError](err)
				switch {
				case err == nil:
					grants[at] = true
					delete(tickets, at)
				case refused && req.Enqueue:
					fresh := tickets[at] == 0
					if fresh {
						last++
						tickets[at] = last
					}
					if s.never || party(req) == "" || s.first && !fresh {
						break
					}
					circle := find(b, at, at, 0)
					if circle == nil {
						break
					}
					delete(tickets, at)
					quiet.Store(s.silent)
					if !s.keepsTicket {
						_ = b.Release(ctx, driver.Lease{Key: req.Key, Owner: req.Owner})
					}
					deadlock := &driver.DeadlockError{}
					for _, p := range circle {
						deadlock.Circle = append(deadlock.Circle, driver.DeadlockWait{Owner: p.owner, Key: p.key})
					}
					if s.answer != nil {
						return lease, s.answer(deadlock)
					}
					return lease, deadlock
				}
				return lease, err
			},
			AcquireAll: func(ctx context.Context, reqs []driver.Request) ([]driver.Lease, error) {
				mu.Lock()
				defer mu.Unlock()
				all, _ := driver.As[driver.MultiAcquirer](b)
				leases, err := all.AcquireAll(ctx, reqs)
				for _, req := range reqs {
					if at := (place{req.Key, req.Owner}); err == nil && !s.several {
						asked[at], grants[at] = req, true
						delete(tickets, at)
					}
				}
				return leases, err
			},
			Listen: func(ctx context.Context, manager string, handle func(driver.Event)) error {
				return notifier(b).Listen(ctx, manager, func(e driver.Event) {
					if !quiet.Load() {
						handle(e)
					}
				})
			},
			Downgrade: func(ctx context.Context, lease driver.Lease) error {
				mu.Lock()
				defer mu.Unlock()
				err := downgrader(b).Downgrade(ctx, lease)
				if at := (place{lease.Key, lease.Owner}); err == nil {
					req := asked[at]
					req.Mode = driver.Shared
					asked[at] = req
				}
				return err
			},
			Release: func(ctx context.Context, lease driver.Lease) error {
				mu.Lock()
				defer mu.Unlock()
				delete(grants, place{lease.Key, lease.Owner})
				if lease.Token == 0 {
					delete(tickets, place{lease.Key, lease.Owner})
				}
				return b.Release(ctx, lease)
			},
		})
	}
}

// detectsAllTheSame finds deadlocks and says that it does not.
func detectsAllTheSame() wrapper {
	return changedProperties(func(p *driver.Properties) { p.Deadlocks = false })
}
