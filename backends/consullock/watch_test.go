package consullock

import (
	"errors"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/events"
)

func enqueue(t *testing.T, b *Backend, req driver.Request) *driver.HeldError {
	t.Helper()
	_, err := b.Acquire(t.Context(), req)
	held, ok := errors.AsType[*driver.HeldError](err)
	if !ok {
		t.Fatalf("Acquire(%+v) = %v, want a HeldError", req, err)
	}
	synctest.Wait()
	return held
}

func waiting(owner string, limit int) driver.Request {
	return driver.Request{Key: "k", Owner: owner, TTL: shortTTL, Limit: limit, Enqueue: true, Manager: "m"}
}

func withdraw(t *testing.T, b *Backend, owner string) {
	t.Helper()
	if err := b.Release(t.Context(), driver.Lease{Key: "k", Owner: owner}); err != nil {
		t.Fatal(err)
	}
	synctest.Wait()
}

// wantWoken compares the events after EventUp with wake-ups for these owners.
func wantWoken(t *testing.T, got []driver.Event, owners ...string) {
	t.Helper()
	if !slices.EqualFunc(got[1:], owners, func(e driver.Event, owner string) bool { return e == events.Wake("k", owner) }) {
		t.Fatalf("events = %+v, want wake-ups for %q", got[1:], owners)
	}
}

// The move of a ticket to a longer session wakes nobody.
func TestWokenOnce(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		_, b := newFake(t)
		heard := listen(t, b, "m")
		hold(t, b, "k", "a", shortTTL)
		enqueue(t, b, waiting("w1", 1))
		enqueue(t, b, waiting("w2", 1))
		withdraw(t, b, "a")
		hold(t, b, "k", "w1", longTTL)
		synctest.Wait()
		wantWoken(t, heard(), "w1")
	})
}

func TestPredecessorWithdraws(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		other, heard := f.open(t), listen(t, b, "m")
		hold(t, other, "k", "a", shortTTL)
		enqueue(t, other, waiting("w1", 1))
		enqueue(t, b, waiting("w2", 1))
		withdraw(t, other, "w1")
		if held := enqueue(t, b, waiting("w2", 1)); held.Position != 1 {
			t.Errorf("position %d, want 1", held.Position)
		}
		withdraw(t, other, "a")
		wantWoken(t, heard(), "w2", "w2")
		hold(t, b, "k", "w2", shortTTL)
	})
}

func TestWokenWaiterHasLostItsTicket(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		other := f.open(t)
		hold(t, other, "k", "a", shortTTL)
		enqueue(t, b, waiting("w", 1))
		withdraw(t, other, "a")
		withdraw(t, other, "w")
		hold(t, other, "k", "next", shortTTL)
		enqueue(t, b, waiting("w", 1))
	})
}

func TestAnyPermitWakesTheWaiter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		other, heard := f.open(t), listen(t, b, "m")
		seedQueue(f, 3, 3)
		enqueue(t, b, waiting("w", 3))
		withdraw(t, other, "o1")
		time.Sleep(time.Millisecond)
		wantWoken(t, heard(), "w")
	})
}
