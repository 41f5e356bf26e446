package drivertest

import (
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
)

var repetitionCases = []Case{
	{
		Name: "Backend/RepeatedAcquireReturnsTheGrant", Guarantee: "cleanup after a failed acquisition, the contract of Acquire",
		Why: "package dlm repeats a request whose response was lost, and must get the same grant",
		run: repeatedAcquireReturnsTheGrant,
	},
	{
		Name: "Backend/RepeatedRequestKeepsItsPlace", Guarantee: "queue order, the contract of Acquire",
		Why: "every poll would move the waiter to the end of the queue",
		run: repeatedRequestKeepsItsPlace,
	},
}

var extendCases = []Case{
	{
		Name: "Backend/ExtendAnswersEach", Guarantee: "independent renewals, the contract of Extend",
		Why: "a manager renews its locks in batches, and needs a separate result for each",
		run: extendAnswersEach,
	},
	{
		Name: "Backend/ExtendNeverShortens", Guarantee: "the contract of Extend, read-write locking",
		Why: "a delayed or shorter renewal would end the lease before the holder's deadline",
		run: extendNeverShortens,
	},
	{
		Name: "Backend/TTLIsKept", Guarantee: "renewal, TTL handling",
		Why: "a TTL that is cut, rounded down or converted twice ends locks early, or keeps them for years",
		run: ttlIsKept,
	},
}

func repeatedAcquireReturnsTheGrant(e *env) {
	a, b := e.open(), e.open()
	asked := time.Now()
	lease := a.grant(driver.Request{Key: "k", Owner: "a", TTL: e.unit})
	repeat := func(ttl time.Duration) {
		if again := a.grant(driver.Request{Key: "k", Owner: "a", TTL: ttl, Enqueue: true}); again.Token != lease.Token {
			e.fatalf("a repeated Acquire returned token %d, want %d", again.Token, lease.Token)
		}
	}
	if !e.beforeExpiry(asked, e.unit, func() { repeat(e.long) }) {
		return
	}
	repeat(e.unit) // must not shorten the lease
	granted := time.Now()
	e.awaitExpiry(granted, lease.TTL)
	b.refuse(driver.Request{Key: "k", Owner: "b"})
	if info, ok := a.inspect("k"); ok && (len(info.Holders) != 1 || len(info.Waiters) != 0) {
		e.fatalf("repeated requests of one owner created %d holders and %d waiters", len(info.Holders), len(info.Waiters))
	}
	a.mustRelease(lease)
	b.mustRelease(b.grant(driver.Request{Key: "k", Owner: "b"}))
}

func repeatedRequestKeepsItsPlace(e *env) {
	a, b, c := e.open(), e.open(), e.open()
	lease := a.grant(driver.Request{Key: "k", Owner: "a"})
	first, second := driver.Request{Key: "k", Owner: "b"}, driver.Request{Key: "k", Owner: "c"}
	b.enqueue(first)
	c.enqueue(second)
	for range 3 {
		held := b.enqueue(first)
		e.wantPosition(held, 1)
		e.wantPosition(c.enqueue(second), 2)
	}
	if info, ok := a.inspect("k"); ok && len(info.Waiters) != 2 {
		e.fatalf("repeated requests of two owners created %d waiters", len(info.Waiters))
	}
	a.mustRelease(lease)
	if e.props.FairQueue {
		c.enqueue(second)
	}
	b.mustRelease(b.wait(first))
	c.mustRelease(c.wait(second))
	c.mustRelease(c.grant(driver.Request{Key: "k", Owner: "d"}))
}

// wantPosition checks the place in the queue. If the queue is not fair, it may
// be a guess.
func (e *env) wantPosition(held *driver.HeldError, position int) {
	if !e.props.FairQueue && position > 0 && held.Position >= 0 {
		return
	}
	if held.Position != position {
		e.fatalf("queue position is %d, want %d", held.Position, position)
	}
}

func extendAnswersEach(e *env) {
	a, b := e.open(), e.open()
	lapsing := a.grant(driver.Request{Key: "lapsed", Owner: "a", TTL: e.unit})
	lapsingSince := time.Now()
	many := make([]driver.Lease, 100)
	for i := range many {
		many[i] = a.grant(driver.Request{Key: e.name("many"), Owner: "a"})
	}
	released := b.grant(driver.Request{Key: "released", Owner: "a"})
	b.mustRelease(released)
	if e.props.SessionLeases {
		a.mustRelease(lapsing)
	} else {
		e.awaitExpiry(lapsingSince, lapsing.TTL)
	}
	asked, ttl := time.Now(), 3*e.unit
	good1 := a.grant(driver.Request{Key: "good1", Owner: "a", TTL: ttl})
	good2 := a.grant(driver.Request{Key: "good2", Owner: "a", TTL: ttl})
	foreign := b.grant(driver.Request{Key: "foreign", Owner: "b", TTL: ttl})
	granted := time.Now()

	type entry struct {
		what  string
		lease driver.Lease
		lost  bool
	}
	entries := []entry{
		{"a grant released before", released, true},
		{"a valid grant early in the batch", good1, false},
		{"somebody else's grant", driver.Lease{Key: "foreign", Owner: "a", Token: foreign.Token}, true},
		{"a grant that has expired", lapsing, true},
		{"a key that nobody ever held", driver.Lease{Key: "never", Owner: "a", Token: 1}, true},
	}
	for _, lease := range many {
		entries = append(entries, entry{"one of many good grants", lease, false})
	}
	entries = append(entries,
		entry{"a good grant with the wrong token", driver.Lease{Key: "good2", Owner: "a", Token: good2.Token + 1000}, true},
		entry{"a valid grant at the end of the batch", good2, false},
	)
	batch := make([]driver.Renewal, len(entries))
	for i, entry := range entries {
		batch[i].Lease = entry.lease
		batch[i].Lease.TTL = e.long
	}
	if !e.beforeExpiry(asked, ttl, func() { a.extendAll(batch) }) {
		return
	}
	for i, entry := range entries {
		if entry.lost {
			e.wantLost(batch[i].Err, "the renewal of "+entry.what)
		} else if batch[i].Err != nil {
			e.fatalf("the renewal of %s: %w", entry.what, batch[i].Err)
		}
	}
	e.awaitExpiry(granted, foreign.TTL)
	for _, lease := range []driver.Lease{good1, good2} {
		b.refuse(driver.Request{Key: lease.Key, Owner: "b"})
		a.mustRelease(lease)
	}
	for _, lease := range many {
		a.mustRelease(lease)
	}
	if !e.props.SessionLeases {
		// The foreign one was not renewed.
		b.mustRelease(b.grant(driver.Request{Key: "foreign", Owner: "c"}))
	}
	a.mustRelease(a.grant(driver.Request{Key: "never", Owner: "c"}))
	// An empty batch is allowed.
	a.extendAll(nil)
}

func extendNeverShortens(e *env) {
	a, b := e.open(), e.open()
	lease := a.grant(driver.Request{Key: "k", Owner: "a"})
	asked := time.Now()
	short := a.grant(driver.Request{Key: "short", Owner: "a", TTL: e.unit})
	if !e.beforeExpiry(asked, e.unit, func() { a.mustExtend(short, e.long) }) {
		return
	}
	a.mustExtend(lease, e.unit)
	a.mustExtend(short, e.unit)
	e.awaitExpiry(time.Now(), e.unit)
	b.refuse(driver.Request{Key: "k", Owner: "b"})
	b.refuse(driver.Request{Key: "short", Owner: "b"})
	a.mustRelease(lease)
	a.mustRelease(short)
}

func ttlIsKept(e *env) {
	a, b := e.open(), e.open()
	check := func(ttl time.Duration, remaining time.Duration, since time.Time, what string) {
		if e.props.SessionLeases {
			return // Remaining describes the session
		}
		slack := e.rounding()
		if !e.exact() {
			slack = max(slack, drift(ttl))
		}
		if most := ttl + slack; remaining > most {
			e.fatalf("%s: Remaining is %v, more than the TTL of %v", what, remaining, ttl)
		}
		if least := ttl - time.Since(since) - slack; remaining < least {
			e.fatalf("%s: Remaining is %v, too little for a TTL of %v after %v", what, remaining, ttl, time.Since(since))
		}
	}
	ttls := []time.Duration{2 * time.Second, 90 * time.Second, 10 * time.Minute, 25 * time.Hour, 300 * 24 * time.Hour}
	for i, ttl := range ttls {
		ttls[i] = max(ttl, e.props.MinTTL)
	}
	for _, ttl := range slices.Compact(ttls) {
		req := driver.Request{Key: e.name("k"), Owner: "a", TTL: ttl}
		since := time.Now()
		lease := a.grant(req)
		e.beforeExpiry(since, ttl, func() {
			for _, what := range []string{"grant", "first renewal", "second renewal"} {
				if what != "grant" {
					since = time.Now()
					lease = a.mustExtend(lease, ttl)
				}
				if info, ok := a.inspect(req.Key); ok && len(info.Holders) == 1 {
					check(lease.TTL, info.Holders[0].Remaining, since, what)
					if have := info.Holders[0].TTL; have != lease.TTL && !e.props.SessionLeases {
						e.fatalf("%s: Inspect reports a TTL of %v, but the lease has %v", what, have, lease.TTL)
					}
				}
				if held := b.refuse(driver.Request{Key: req.Key, Owner: "b"}); held.Remaining > 0 {
					check(lease.TTL, held.Remaining, since, what)
				}
			}
			a.mustRelease(lease)
		})
	}
}
