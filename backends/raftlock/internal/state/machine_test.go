package state

import (
	"errors"
	"fmt"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/memtable"
)

var roomyLimits = Limits{TTL: time.Hour, Locks: 1 << 20, Waiters: 1 << 20}

// stepper applies each step as an entry of its own.
type stepper struct {
	*Machine
	at     time.Duration
	bounds Limits
}

func newStepper() *stepper { return &stepper{Machine: New(), bounds: roomyLimits} }

func (s *stepper) apply(ops ...Op) Outcome {
	return s.Apply(s.index+1, 1, &Entry{Term: 1, Time: s.at, Limits: s.bounds, Ops: ops})
}

func (s *stepper) want(tb testing.TB, op Op, want error) Result {
	tb.Helper()
	r := s.apply(op).Results[0]
	if !errors.Is(r.Err, want) {
		tb.Fatalf("%+v: got error %v, want %v", op, r.Err, want)
	}
	return r
}

func acquireOp(key, owner string) Op {
	return Op{Kind: Acquire, TicketLife: time.Minute, Request: driver.Request{
		Key: key, Owner: owner, TTL: time.Hour, Limit: 1, Enqueue: true, Manager: "m", Party: owner,
	}}
}

func releaseOp(key, owner string, token int64) Op {
	return Op{Kind: Release, Request: driver.Request{Key: key, Owner: owner}, Token: token}
}

func acquireAllOp(owner string, keys ...string) Op {
	op := Op{Kind: AcquireAll, TicketLife: time.Minute}
	for _, key := range keys {
		op.Requests = append(op.Requests, driver.Request{Key: key, Owner: owner, TTL: time.Second, Limit: 1})
	}
	return op
}

func permitOp(key, owner string, limit, from int) Op {
	op := acquireOp(key, owner)
	if op.Limit, op.From = limit, from; from != 0 {
		op.Kind = Resize
	}
	return op
}

func TestRefusalAtCapacityChangesNothing(t *testing.T) {
	s := newStepper()
	s.bounds.Locks, s.bounds.Waiters = 3, 1
	s.want(t, permitOp("p", "a", 2, 0), nil)
	s.want(t, permitOp("p", "b", 2, 0), nil)
	s.want(t, acquireAllOp("c", "x", "y"), ErrCapacity)
	s.want(t, acquireOp("k", "holder"), nil)
	s.want(t, acquireOp("k", "waiter"), driver.ErrHeld)
	before := fmt.Sprint(s.Query(Query{Limit: 10}), s.table.Size())
	for _, op := range []Op{acquireOp("x", "c"), acquireOp("k", "c"), permitOp("p", "c", 3, 2)} {
		s.want(t, op, ErrCapacity)
	}
	if after := fmt.Sprint(s.Query(Query{Limit: 10}), s.table.Size()); after != before {
		t.Fatalf("the state changed from %s to %s", before, after)
	}
	// Those who are in go on.
	s.want(t, acquireOp("k", "waiter"), driver.ErrHeld)
	s.want(t, releaseOp("k", "holder", 0), nil)
	s.want(t, acquireOp("k", "waiter"), nil)
}

func TestTokensStayBelow2To53(t *testing.T) {
	s := newStepper()
	s.table.LastToken = 1<<53 - 2
	s.want(t, acquireOp("a", "o"), nil)
	s.want(t, acquireOp("b", "o"), ErrCapacity)
}

func TestOnlyARetriedReleaseSucceedsTwice(t *testing.T) {
	s := newStepper()
	release := releaseOp("k", "o", s.want(t, acquireOp("k", "o"), nil).Leases[0].Token)
	s.want(t, release, nil)
	s.want(t, release, driver.ErrLost)
	release.Retry = true
	s.want(t, release, nil)
	release.Token++
	s.want(t, release, driver.ErrLost)
}

func TestNothingIsKeptForever(t *testing.T) {
	s := newStepper()
	ops := []Op{acquireOp("k", "holder"), acquireOp("k", "waiter")}
	for i := range maxEndings + 10 {
		ops = append(ops, releaseOp("k", fmt.Sprint(i), 0))
	}
	if s.apply(ops...); len(s.ended.latest) != maxEndings {
		t.Errorf("%d endings are kept, want %d", len(s.ended.latest), maxEndings)
	}
	s.at = time.Hour
	s.apply()
	if left := s.table.Size(); left != (memtable.Size{}) || len(s.ended.latest) != 0 || s.Stats().NeedsTicks() {
		t.Errorf("%+v and %d endings are left", left, len(s.ended.latest))
	}
}
