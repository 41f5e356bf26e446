package drivertest

import (
	"slices"
	"time"

	"github.com/go-dlm/dlm/internal/longtest"
)

var expiryCases = slices.Concat(
	both("ExpiredGrantIsTaken", "mutual exclusion, rising tokens, waiting",
		"a dead holder would keep the key forever, or a live one lose it early",
		expiredGrantIsTaken),
	both("FullTTLFromTheGrant", "waiting, renewal",
		"if the TTL ran during the wait, several waiters would hold the key at once",
		fullTTLFromTheGrant),
	both("QueueMovesWhenAHolderDies", "waiting, queue order",
		"waiters would wait forever for a release from a dead holder",
		queueMovesWhenAHolderDies),
)

func expiredGrantIsTaken(e *env, open func() locker) {
	a, b := open(), open()
	asked := time.Now()
	first := e.take(a, "k", want{ttl: e.unit})
	granted := time.Now()
	a.die()
	e.deniedUntil(asked.Add(e.unit-drift(e.unit)), b, "k", want{})
	var second *grip
	if e.props.SessionLeases {
		second = e.obtain(b, "k", want{})
	} else {
		if e.exact() {
			sleepUntil(asked.Add(first.ttl - instant))
			e.denied(b, "k", want{})
		}
		e.awaitExpiry(granted, first.ttl)
		second = e.take(b, "k", want{})
	}
	if second.owner == first.owner {
		e.fatalf("both holders have the owner value %q", first.owner)
	}
	if second.token <= first.token {
		e.fatalf("the second holder has token %d, the first %d", second.token, first.token)
	}
	e.denied(open(), "k", want{})
	e.drop(second)
}

// fullTTLFromTheGrant queues holders that never release. The history checks that
// each keeps the key for its full TTL.
func fullTTLFromTheGrant(e *env, open func() locker) {
	waiters := longtest.Pick(2, 3)
	first := open()
	e.take(first, "k", want{ttl: e.unit})
	g := e.group()
	grants := make(chan time.Time, waiters)
	for range waiters {
		l := open()
		g.start(func() {
			held := e.obtain(l, "k", want{ttl: e.unit})
			grants <- time.Now()
			if held.lock != nil && e.exact() {
				// Without renewal, a Manager accepts a hand-over that has lost a tenth of its TTL.
				if left, least := time.Until(held.lock.Deadline()), e.unit-drift(e.unit)-e.unit/10; left < least {
					e.fatalf("a lock with a TTL of %v has %v left when it is returned, want at least %v", e.unit, left, least)
				}
			}
			l.die()
		})
	}
	first.die()
	g.wait()
	close(grants)
	previous := <-grants
	for next := range grants {
		if gap := next.Sub(previous); e.exact() && !e.props.SessionLeases && gap < e.unit {
			e.fatalf("two grants with a TTL of %v are only %v apart", e.unit, gap)
		}
		previous = next
	}
}

func queueMovesWhenAHolderDies(e *env, open func() locker) {
	dead := open()
	e.take(dead, "k", want{ttl: e.unit})
	dead.die()
	e.wantServedInOrder([]locker{open(), open(), open()}, 3, func() {})
}
