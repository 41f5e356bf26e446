package consullock

import (
	"context"
	"errors"
	"io"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// Tests of what becomes of a ticket when answers are lost or come late. Tickets on
// sessions of 10s move to one of a minute when they are to last that long.

const (
	shortTTL = 10 * time.Second
	longTTL  = time.Minute
)

func ask(t *testing.T, b *Backend, key, owner string, ttl time.Duration) (driver.Lease, error) {
	t.Helper()
	return b.Acquire(t.Context(), driver.Request{Key: key, Owner: owner, TTL: ttl, Limit: 1, Enqueue: true, Manager: "m"})
}

func hold(t *testing.T, b *Backend, key, owner string, ttl time.Duration) driver.Lease {
	t.Helper()
	lease, err := ask(t, b, key, owner, ttl)
	if err != nil {
		t.Fatalf("%s asks for %q: %v", owner, key, err)
	}
	return lease
}

func extend(t *testing.T, b *Backend, lease driver.Lease, ttl time.Duration) error {
	t.Helper()
	lease.TTL = ttl
	batch := []driver.Renewal{{Lease: lease}}
	b.Extend(t.Context(), batch)
	return batch[0].Err
}

// stays checks that a grant is in the store, alone, and that the backend knows on
// which session.
func stays(t *testing.T, f *fake, b *Backend, lease driver.Lease) {
	t.Helper()
	synctest.Wait()
	list := f.tickets(t, lease.Key)
	if len(list) != 1 || int64(list[0].create) != lease.Token {
		t.Fatalf("%s was granted %q with token %d, and there is %+v", lease.Owner, lease.Key, lease.Token, list)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	e := b.locks[lease.Key].entries[lease.Owner]
	if e == nil || e.member.Session() == nil || e.member.Session().ID != list[0].session {
		t.Errorf("the ticket is on session %s; the backend knows of %+v", list[0].session, e)
	}
}

// nothingLeft checks that nothing of a lock is left, neither in the store nor here.
func nothingLeft(t *testing.T, f *fake, b *Backend, key string) {
	t.Helper()
	time.Sleep(3 * contentionWindow)
	synctest.Wait()
	if list := f.tickets(t, key); len(list) > 0 {
		t.Errorf("left in the store: %+v", list)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if l := b.locks[key]; l != nil {
		t.Errorf("left here: %+v", l)
	}
	for s := range b.sessions.All() {
		for e := range s.Tickets() {
			if e.lock.key == key {
				t.Errorf("left with session %s: %+v", s.ID, e)
			}
		}
	}
}

// A waiter gets the lock, the answer to the move of its ticket is lost, and the
// session that it was on ends. What the owner is granted then is not withdrawn.
func TestSessionEndsDuringMoveOfWaiter(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		first := hold(t, b, "k", "a", longTTL)
		if _, err := ask(t, b, "k", "w", longTTL); !errors.Is(err, driver.ErrHeld) {
			t.Fatal(err)
		}
		session := f.tickets(t, "k")[1].session
		if err := b.Release(t.Context(), first); err != nil {
			t.Fatal(err)
		}
		f.next(&fault{what: "unlock dlm/k/wait/w", late: true, err: io.ErrUnexpectedEOF})
		if _, err := ask(t, b, "k", "w", longTTL); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Fatal(err)
		}
		withdrawal := make(chan struct{})
		f.next(&fault{what: "delete dlm/k/wait/w", hold: withdrawal})
		f.destroy(session)
		time.Sleep(defaultWaiterTTL / 4) // the next renewal finds it gone
		synctest.Wait()
		lease := hold(t, b, "k", "w", longTTL)
		close(withdrawal)
		stays(t, f, b, lease)
	})
}

// A holder whose ticket was moved, without an answer, as its session ended does not
// leave it behind, though not every request to delete it arrives.
func TestSessionEndsDuringMoveOfHolder(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		lease := hold(t, b, "k", "o", shortTTL)
		session := f.tickets(t, "k")[0].session
		f.next(&fault{what: "unlock dlm/k/lock", late: true, err: io.ErrUnexpectedEOF})
		if err := extend(t, b, lease, longTTL); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Fatal(err)
		}
		heard := listen(t, b, "m")
		f.next(&fault{what: "list dlm/k/", err: io.ErrUnexpectedEOF})
		f.destroy(session)
		synctest.Wait()
		lost := slices.ContainsFunc(heard(), func(e driver.Event) bool { return e.Kind == driver.EventLost })
		for !lost { // else nobody asks any more
			err := extend(t, b, lease, shortTTL)
			if err == nil {
				stays(t, f, b, lease)
				if err := b.Release(t.Context(), lease); err != nil {
					t.Fatal(err)
				}
				break
			}
			lost = errors.Is(err, driver.ErrLost)
		}
		nothingLeft(t, f, b, "k")
	})
}

// An owner that asks again, as an answer about the ticket it had is on its way, is not
// deprived of it when that arrives.
func TestSessionEndsBeforeAnswerOfMove(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		lease := hold(t, b, "k", "o", shortTTL)
		session := f.tickets(t, "k")[0].session
		answer := make(chan struct{})
		f.next(&fault{what: "unlock dlm/k/lock", late: true, hold: answer})
		go extend(t, b, lease, longTTL)
		synctest.Wait()
		f.destroy(session)
		synctest.Wait()
		time.AfterFunc(time.Second, func() { close(answer) })
		hold(t, b, "k", "o", shortTTL)
		stays(t, f, b, lease)
	})
}

// Of two renewals at the same time the one for a shorter time does not undo the
// other, wherever it is held up.
func TestLateRenewalDoesNotShorten(t *testing.T) {
	t.Parallel()
	for _, late := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f, b := newFake(t)
			lease := hold(t, b, "k", "o", shortTTL)
			way := make(chan struct{})
			f.next(&fault{what: "unlock dlm/k/lock", hold: way})
			done := make(chan error, 2)
			go func() { done <- extend(t, b, lease, 2*shortTTL) }()
			synctest.Wait()
			answer := make(chan struct{})
			if late {
				f.next(&fault{what: "unlock dlm/k/lock", late: true, hold: answer})
			}
			go func() { done <- extend(t, b, lease, longTTL) }()
			synctest.Wait()
			close(way)
			synctest.Wait()
			close(answer)
			for range 2 {
				if err := <-done; err != nil {
					t.Fatal(err)
				}
			}
			stays(t, f, b, lease)
			if s := b.locks["k"].entries["o"].member.Session(); s.TTL < longTTL {
				t.Errorf("the lock is on a session of %v after it was extended to %v", s.TTL, longTTL)
			}
		})
	}
}

// A list that was read before a ticket was moved does not have the backend believe that
// it is where it was.
func TestOldListAfterMove(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		lease := hold(t, b, "k", "o", shortTTL)
		answer := make(chan struct{})
		f.next(&fault{what: "list dlm/k/", late: true, hold: answer})
		done := make(chan error, 1)
		go func() {
			_, err := ask(t, b, "k", "o", shortTTL)
			done <- err
		}()
		synctest.Wait()
		time.AfterFunc(time.Second, func() { close(answer) })
		if err := extend(t, b, lease, longTTL); err != nil {
			t.Fatal(err)
		}
		if err := <-done; err != nil {
			t.Fatal(err)
		}
		stays(t, f, b, lease)
	})
}

// A lock that was extended without an answer stays: the session that it is on by now is
// not given up as idle.
func TestAnswerOfMoveIsLost(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		lease := hold(t, b, "k", "o", shortTTL)
		f.next(&fault{what: "unlock dlm/k/lock", late: true, err: io.ErrUnexpectedEOF})
		if err := extend(t, b, lease, longTTL); !errors.Is(err, io.ErrUnexpectedEOF) {
			t.Fatal(err)
		}
		for range 200 {
			time.Sleep(shortTTL / 3)
			if err := extend(t, b, lease, shortTTL); err != nil {
				t.Fatal(err)
			}
		}
		stays(t, f, b, lease)
	})
}

// A grant that another backend has renewed, and so put on a session of its own, comes
// back with the next renewal, before that one is gone.
func TestRenewedByAnother(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		other := f.open(t)
		lease := hold(t, b, "k", "o", shortTTL)
		if err := extend(t, other, lease, longTTL); err != nil {
			t.Fatal(err)
		}
		stays(t, f, other, lease)
		if err := extend(t, b, lease, shortTTL); err != nil {
			t.Fatal(err)
		}
		stays(t, f, b, lease)
	})
}

// A holder whose ticket is found to be gone as it is moved leaves nothing here.
func TestGoneDuringMove(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		lease := hold(t, b, "k", "o", shortTTL)
		way := make(chan struct{})
		f.next(&fault{what: "unlock dlm/k/lock", hold: way})
		done := make(chan error, 1)
		go func() { done <- extend(t, b, lease, longTTL) }()
		synctest.Wait()
		f.mu.Lock()
		delete(f.keys, "dlm/k/lock")
		f.mu.Unlock()
		close(way)
		if err := <-done; !errors.Is(err, driver.ErrLost) {
			t.Fatalf("%v, want a loss", err)
		}
		nothingLeft(t, f, b, "k")
	})
}

// withoutQueue has somebody hold a lock who waited for it, and deletes the key that tells
// of the queue, so that others take the lock for free at first.
func withoutQueue(t *testing.T, f *fake, b *Backend) driver.Lease {
	t.Helper()
	first := hold(t, b, "k", "a", shortTTL)
	if _, err := ask(t, b, "k", "w", shortTTL); !errors.Is(err, driver.ErrHeld) {
		t.Fatal(err)
	}
	if err := b.Release(t.Context(), first); err != nil {
		t.Fatal(err)
	}
	lease := hold(t, b, "k", "w", shortTTL)
	time.Sleep(3 * contentionWindow)
	f.mu.Lock()
	defer f.mu.Unlock()
	delete(f.keys, "dlm/k/queue")
	return lease
}

// Who has taken a lock for free that is held takes that back, and then sees who has it.
func TestTakingBack(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		lease := withoutQueue(t, f, b)
		begin := time.Now()
		_, err := f.open(t).Acquire(t.Context(), driver.Request{Key: "k", Owner: "o", TTL: shortTTL, Limit: 1})
		if took := time.Since(begin); !errors.Is(err, driver.ErrHeld) || took > 0 {
			t.Errorf("%v after %v, want ErrHeld at once", err, took)
		}
		stays(t, f, b, lease)
	})
}

// If there is no answer to that, what the owner is granted later stays.
func TestTakingBackIsHeldUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		second := withoutQueue(t, f, b)
		way := make(chan struct{})
		f.next(&fault{what: "delete dlm/k/lock", err: io.ErrUnexpectedEOF}, &fault{what: "delete dlm/k/lock", hold: way})
		for err := error(nil); !errors.Is(err, driver.ErrHeld); {
			ctx, cancel := context.WithTimeout(t.Context(), time.Second)
			_, err = b.Acquire(ctx, driver.Request{Key: "k", Owner: "o", TTL: shortTTL, Limit: 1})
			cancel()
			if err == nil {
				t.Fatal("granted, though another holds it")
			}
		}
		if err := b.Release(t.Context(), second); err != nil {
			t.Fatal(err)
		}
		lease := hold(t, b, "k", "o", shortTTL)
		close(way)
		stays(t, f, b, lease)
	})
}

// What an owner is granted who asks again after a release that was not answered is not
// taken away by that.
func TestReleaseIsHeldUp(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		lease := hold(t, b, "k", "o", shortTTL)
		way := make(chan struct{})
		f.next(&fault{what: "delete dlm/k/lock", hold: way})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		if err := b.Release(ctx, lease); !errors.Is(err, context.DeadlineExceeded) {
			t.Fatal(err)
		}
		lease = hold(t, b, "k", "o", shortTTL)
		close(way)
		stays(t, f, b, lease)
	})
}

// A session whose renewal has failed once is renewed soon, also if it is asked for all
// the time; so no other takes its place.
func TestSessionIsRenewedInUse(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		lease := hold(t, b, "held", "o", shortTTL)
		f.next(&fault{what: "session/renew/" + f.tickets(t, "held")[0].session, err: io.ErrUnexpectedEOF})
		for begin := time.Now(); time.Since(begin) < shortTTL; time.Sleep(20 * time.Millisecond) {
			if _, err := ask(t, b, "held", "w", shortTTL); !errors.Is(err, driver.ErrHeld) {
				t.Fatal(err)
			}
			if err := b.Release(t.Context(), driver.Lease{Key: "held", Owner: "w"}); err != nil {
				t.Fatal(err)
			}
		}
		stays(t, f, b, lease)
		f.mu.Lock()
		defer f.mu.Unlock()
		if n := len(f.sessions); n != 1 {
			t.Errorf("there are %d sessions", n)
		}
	})
}

// An agent that is silent as a session is renewed leaves time to ask another one for the
// locks on it.
func TestAgentIsSilent(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		lease := hold(t, b, "k", "o", shortTTL)
		time.Sleep(shortTTL / 5)
		silence := make(chan struct{})
		defer close(silence)
		f.next(&fault{what: "session/renew/" + f.tickets(t, "k")[0].session, hold: silence})
		ctx, cancel := context.WithTimeout(t.Context(), time.Second)
		defer cancel()
		batch := []driver.Renewal{{Lease: lease}}
		if b.Extend(ctx, batch); batch[0].Err != nil {
			t.Error(batch[0].Err)
		}
	})
}

// A session is renewed while a lock on it is asked for. It is the race detector that fails.
func TestRenewedWhileAsked(t *testing.T) {
	t.Parallel()
	_, b := newFake(t)
	hold(t, b, "k", "o", shortTTL)
	s, err := b.session(t.Context(), shortTTL)
	if err != nil {
		t.Fatal(err)
	}
	var wg sync.WaitGroup
	wg.Go(func() {
		for range 200 {
			b.sessions.TryRenew(t.Context(), s)
		}
	})
	for range 200 {
		hold(t, b, "k", "o", shortTTL)
	}
	wg.Wait()
}

// A deleted guard key costs no lock: its holders rely on their deadlines. The key is
// missed by a new request, or by one that follows an unknown outcome.
func TestSessionWithoutKey(t *testing.T) {
	t.Parallel()
	for _, unknownOutcome := range []bool{false, true} {
		synctest.Test(t, func(t *testing.T) {
			f, b := newFake(t)
			lease := hold(t, b, "k", "o", shortTTL)
			if unknownOutcome {
				f.next(&fault{what: "lock dlm/k2/lock", err: io.ErrUnexpectedEOF})
				if _, err := ask(t, b, "k2", "o", shortTTL); !errors.Is(err, io.ErrUnexpectedEOF) {
					t.Fatal(err)
				}
			}
			f.mu.Lock()
			delete(f.keys, "dlm/=s/"+f.keys["dlm/k/lock"].Session)
			f.mu.Unlock()
			hold(t, b, "k2", "o", shortTTL)
			synctest.Wait()
			if err := extend(t, b, lease, shortTTL); err != nil {
				t.Errorf("the other lock of the session: %v", err)
			}
		})
	}
}
