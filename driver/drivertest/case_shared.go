package drivertest

import (
	"errors"
	"slices"
	"time"

	"github.com/go-dlm/dlm/driver"
)

var sharedCases = slices.Concat(
	both("ReadersEnterTogether", "read-write locking",
		"readers that take turns behind a writer are as slow as writers",
		readersEnterTogether),
	both("ReaderDoesNotPassAWaitingWriter", "read-write locking, queue order",
		"a steady stream of readers would starve a writer",
		readerDoesNotPassAWaitingWriter),
	both("ShorterReaderDoesNotShorten", "read-write locking, renewal",
		"readers with a common expiry would lose their locks early, or keep a dead reader's lock alive",
		shorterReaderDoesNotShorten),
)

var permitCases = slices.Concat(
	both("PermitsOfTheDeadComeBack", "semaphore limits, renewal",
		"every crash would lose a permit permanently",
		permitsOfTheDeadComeBack),
	both("LimitsMustAgree", "semaphore limits",
		"callers with different limits could exceed the lower one",
		limitsMustAgree),
)

func readersEnterTogether(e *env, open func() locker) {
	if !e.sharedMode() {
		return
	}
	const readers = 10
	lockers := []locker{open(), open()}
	writer := e.take(lockers[0], "k", want{})
	g := e.group()
	var waiting []<-chan *grip
	for i := range readers {
		waiting = append(waiting, e.queue(g, lockers[i%2], "k", want{shared: true}))
	}
	second := e.queue(g, lockers[0], "k", want{})
	late := e.queue(g, lockers[1], "k", want{shared: true})
	e.drop(writer)
	// None of them releases before all are in.
	var inside []*grip
	for _, ch := range waiting {
		inside = append(inside, awaitGrant(e, ch, "the grant of one of several readers in front of the queue"))
	}
	if e.props.FairQueue {
		e.denied(lockers[1], "k", want{shared: true})
		select {
		case <-late:
			e.fatalf("a reader overtook a writer in the queue")
		case <-second:
			e.fatalf("a writer got the key while readers hold it")
		default:
		}
	}
	for _, r := range inside {
		e.drop(r)
	}
	e.drop(awaitGrant(e, second, "the grant of the writer behind the readers"))
	e.drop(awaitGrant(e, late, "the grant of the last reader"))
	g.wait()
	e.drop(e.take(lockers[0], "k", want{}))
}

func readerDoesNotPassAWaitingWriter(e *env, open func() locker) {
	if !e.sharedMode() || !e.props.FairQueue {
		return
	}
	a, b, c := open(), open(), open()
	reader := e.take(a, "k", want{shared: true})
	g := e.group()
	writer := e.queue(g, b, "k", want{})
	e.denied(c, "k", want{shared: true})
	second := e.queue(g, c, "k", want{shared: true})
	e.drop(reader)
	w := awaitGrant(e, writer, "the grant of the writer")
	select {
	case <-second:
		e.fatalf("a reader got the key while a writer holds it")
	default:
	}
	e.drop(w)
	e.drop(awaitGrant(e, second, "the grant of the reader behind the writer"))
	g.wait()
}

func shorterReaderDoesNotShorten(e *env, open func() locker) {
	if !e.sharedMode() {
		return
	}
	a, b, c := open(), open(), open()
	longer := e.take(a, "k", want{shared: true, ttl: e.long})
	shorter := e.take(b, "k", want{shared: true, ttl: e.unit})
	taken := time.Now()
	b.die()
	// While the short one's time runs out, the long one is renewed, which must
	// not prolong the other.
	if err := longer.extend(e.long); err != nil {
		e.fatalf("the longer reader cannot renew: %w", err)
	}
	e.awaitExpiry(taken, shorter.ttl)
	e.denied(c, "k", want{})
	e.drop(longer)
	if !e.props.SessionLeases {
		e.drop(e.take(c, "k", want{}))
		return
	}
	e.drop(e.obtain(c, "k", want{}))
}

func permitsOfTheDeadComeBack(e *env, open func() locker) {
	if !e.permits() {
		return
	}
	a, b, c, d := open(), open(), open(), open()
	first := e.take(a, "k", want{limit: 2})
	expiry := time.Now().Add(e.unit - drift(e.unit))
	dying := e.take(b, "k", want{limit: 2, ttl: e.unit})
	granted := time.Now()
	e.deniedUntil(expiry, c, "k", want{limit: 2})
	b.die()
	// Renewing one permit must not renew the other.
	if err := first.extend(e.long); err != nil {
		e.fatalf("one of two holders cannot renew: %w", err)
	}
	if !e.props.SessionLeases {
		e.awaitExpiry(granted, dying.ttl)
		e.drop(e.take(c, "k", want{limit: 2}))
	}
	third := e.obtain(c, "k", want{limit: 2})
	e.denied(d, "k", want{limit: 2})
	e.drop(first)
	e.drop(e.take(d, "k", want{limit: 2}))
	e.drop(third)
	// Now both die.
	e.take(c, "k", want{limit: 2, ttl: e.unit})
	e.take(c, "k", want{limit: 2, ttl: e.unit})
	c.die()
	p1 := e.obtain(d, "k", want{limit: 2})
	p2 := e.obtain(d, "k", want{limit: 2})
	e.drop(p1)
	e.drop(p2)
}

func limitsMustAgree(e *env, open func() locker) {
	if !e.permits() {
		return
	}
	a, b := open(), open()
	disagree := func(w want, have int) {
		held, err := b.try("k", w)
		if err == nil {
			e.fatalf("limit %d was granted (token %d) on a key in use with limit %d", w.limit, held.token, have)
		}
		e.wantLimit(err, max(w.limit, 1), have)
		_, err = b.wait(e.within(e.patience), "k", w)
		e.wantLimit(err, max(w.limit, 1), have)
	}
	first := e.take(a, "k", want{limit: 3})
	disagree(want{limit: 5}, 3)
	disagree(want{limit: 2}, 3)
	disagree(want{}, 3)
	if e.props.SharedMode {
		disagree(want{shared: true}, 3)
	}
	e.drop(e.take(b, "k", want{limit: 3}))
	e.drop(first)
	// Waiters also fix the limit.
	second := e.take(a, "k", want{limit: 2})
	third := e.take(a, "k", want{limit: 2})
	g := e.group()
	waiter := e.queue(g, a, "k", want{limit: 2})
	e.drop(second)
	e.drop(third)
	disagree(want{limit: 4}, 2)
	e.drop(awaitGrant(e, waiter, "the grant of the waiter"))
	g.wait()
	// A key without holders or waiters accepts any limit.
	e.drop(e.take(b, "k", want{limit: 4}))
	e.drop(e.take(b, "k", want{}))
}

// wantLimit checks that an error tells both limits.
func (e *env) wantLimit(err error, want, have int) {
	limit, ok := errors.AsType[*driver.LimitError](err)
	if !ok || !errors.Is(err, driver.ErrInvalid) {
		e.fatalf("a request with limit %d on a key in use with limit %d: %v, want a LimitError", want, have, err)
	}
	if limit.Want != want || limit.Have != have || limit.Key != "k" {
		e.fatalf("the LimitError has Want %d, Have %d and Key %q; want %d, %d and \"k\"", limit.Want, limit.Have, limit.Key, want, have)
	}
}
