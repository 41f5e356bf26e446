package consullock_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/consullock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// A server that is killed and comes back with its data has all locks.
func TestRestart(t *testing.T) {
	t.Parallel()
	r := newFixture(t, servers.StartConsulCluster(t, 1, nil))
	a, b := r.manager(nil), r.manager(nil)
	const ttl = time.Minute
	l := r.Acquire(a, "k", ttl)
	next := r.queue(b, "k", ttl)
	r.list[0].Restart()
	r.StaysHeld(r.manager(nil), 2*time.Second, l)
	r.Release(l)
	second := r.Await(next, "the waiter after a restart")
	if second.Token <= l.Token {
		t.Errorf("token %d after %d", second.Token, l.Token)
	}
	r.Release(second)
}

// A session that is ended by hand takes its own locks along at once, and no
// others. Its waiters are not granted anything, and get new tickets.
func testSessionIsDestroyed(t *testing.T, list []*servers.Consul) {
	r := newFixture(t, list)
	// The session is not renewed during the test, so only its watch can report the loss.
	const short, long = 10 * time.Minute, time.Hour
	waits := func(_ *consullock.Config, o *consullock.Options) { o.WaiterTTL = short }
	// It does not renew, as a renewal may find a key gone before the session is known
	// to be.
	a, b := r.Manage(r.open(nil, waits), &dlm.LockConfig{AutoRenew: dlm.Off}), r.manager(nil)
	var locks, others []*dlm.Lock
	for i := range 5 {
		locks = append(locks, r.Acquire(a, fmt.Sprint("short", i), short))
		others = append(others, r.Acquire(a, fmt.Sprint("long", i), long))
	}
	if n := len(r.keys("=s/")); n != 2 {
		t.Errorf("10 locks of two TTLs have %d sessions", n)
	}
	r.Acquire(b, "k", long)
	waiter := r.queue(a, "k", short)
	session := r.tickets("short0")[0].Session
	tickets := r.tickets("k")
	if len(tickets) != 2 || tickets[1].Session != session {
		t.Fatalf("the waiter's ticket is not on the same session as locks of this TTL: %+v", tickets)
	}
	r.destroy(session)
	for _, l := range locks {
		r.Lost(l, dlm.ReasonSession)
	}
	r.Until("the waiter has a new ticket", func() bool {
		now := r.tickets("k")
		return len(now) == 2 && now[1].CreateIndex > tickets[1].CreateIndex
	})
	select {
	case <-waiter:
		t.Fatal("a waiter was granted a lock that another holds")
	default:
	}
	r.Held(others...)
	r.Release(r.Acquire(a, "short0", short))
	if err := b.Close(r.Ctx()); err != nil {
		t.Fatal(err)
	}
	r.Release(r.Await(waiter, "the waiter whose session had ended"))
}

// A key that is deleted by hand is a loss within one TTL, and the next is let in.
func testKeyIsDeleted(t *testing.T, list []*servers.Consul) {
	r := newFixture(t, list)
	a, b := r.manager(nil), r.manager(nil)
	const ttl = 10 * time.Second
	l, other := r.Acquire(a, "k", ttl), r.Acquire(a, "other", ttl)
	next := r.queue(b, "k", ttl)
	r.list[0].Ask(http.MethodDelete, "/v1/kv/"+r.tickets("k")[0].Key, "")
	r.Lost(l, dlm.ReasonGone, dlm.ReasonTaken)
	second := r.Await(next, "the waiter behind a lock whose key was deleted")
	if second.Token <= l.Token {
		t.Errorf("token %d after %d", second.Token, l.Token)
	}
	r.Release(second)
	r.Held(other)
	r.Release(other)
	// Tokens go on after all of it is gone.
	r.list[0].Ask(http.MethodDelete, "/v1/kv/"+r.prefix+"k/?recurse", "")
	third := r.Acquire(b, "k", ttl)
	if third.Token <= second.Token {
		t.Errorf("token %d after %d", third.Token, second.Token)
	}
	r.Release(third)
}

// Without the key that tells of a queue, the lock is not taken for free.
func testQueueIsDeleted(t *testing.T, list []*servers.Consul) {
	r := newFixture(t, list)
	a, b, c := r.manager(nil), r.manager(nil), r.manager(nil)
	const ttl = 20 * time.Second
	first := r.Acquire(a, "k", ttl)
	queued := r.queue(b, "k", ttl)
	r.Release(first)
	l := r.Await(queued, "the waiter, whose ticket is in the queue")
	r.list[0].Ask(http.MethodDelete, "/v1/kv/"+r.prefix+"k/queue", "")
	if other, err := c.TryLock(r.Ctx(), "k", ttl); !errors.Is(err, dlm.ErrHeld) {
		t.Fatalf("%v, %v, want ErrHeld: the lock is held", other, err)
	}
	next := r.queue(c, "k", ttl)
	r.Held(l)
	r.Release(l)
	r.Release(r.Await(next, "who came after the key of the queue was deleted"))
}

// What a process held that died ends between once and twice the TTL of its
// session, and nothing but the key of the queue is left.
func testProcessDies(t *testing.T, list []*servers.Consul) {
	r := newFixture(t, list)
	cut := rig.NewNetwork(t)
	b := r.manager(nil)
	dead := r.open(cut, shortSessions)
	const ttl = 3 * time.Second
	start := time.Now()
	lease, err := dead.Acquire(r.Ctx(), driver.Request{Key: "k", Owner: "o", TTL: ttl, Limit: 1})
	if err != nil {
		t.Fatal(err)
	}
	// A waiter that dies with it does not cost anything further.
	if _, err := dead.Acquire(r.Ctx(), driver.Request{Key: "k", Owner: "w", TTL: ttl, Limit: 1, Enqueue: true}); !errors.Is(err, driver.ErrHeld) {
		t.Fatal(err)
	}
	next := r.queue(b, "k", time.Minute)
	for _, ticket := range r.tickets("k")[:2] {
		if got, want := r.sessionOf(ticket), (session{Node: "dlm-locks", TTL: ttl.String()}); got != want {
			t.Errorf("the session of %q is %+v, want %+v", ticket.Key, got, want)
		}
	}
	cut.Apply((*servers.Proxy).Refuse)
	l := r.Await(next, "the waiter behind a process that died")
	if early := lease.TTL - lease.Age - time.Since(start); early > 0 {
		t.Errorf("the lock was free %v before the end of its lease", early)
	}
	if l.Token <= lease.Token {
		t.Errorf("token %d after %d", l.Token, lease.Token)
	}
	r.Release(l)
	r.Until("all keys of the lock are gone", func() bool { return len(r.keys("k/")) == 0 })
}

// waitObserver becomes true when its manager starts to wait for a lock.
type waitObserver struct{ atomic.Bool }

func (w *waitObserver) Observe(e dlm.Event) {
	if e.Kind == dlm.EventWaiting {
		w.Store(true)
	}
}

// Nothing is left of those who came and went while a lock was held.
func testNothingIsLeft(t *testing.T, list []*servers.Consul) {
	r := newFixture(t, list)
	var waiting waitObserver
	a, b := r.manager(nil), r.Manage(r.open(nil), &dlm.LockConfig{Observer: &waiting})
	const ttl = 10 * time.Second
	for i, shared := range []bool{false, true} {
		key := fmt.Sprint("k", i)
		l, err := a.Acquire(r.Ctx(), key, ttl, &dlm.AcquireOptions{Shared: shared})
		if err != nil {
			t.Fatal(err)
		}
		if shared {
			other, err := b.Acquire(r.Ctx(), key, ttl, &dlm.AcquireOptions{Shared: true})
			if err != nil {
				t.Fatal(err)
			}
			r.Release(other)
		} else {
			ctx, cancel := context.WithCancel(r.Ctx())
			gone := make(chan error, 1)
			go func() {
				_, err := b.Acquire(ctx, key, ttl, nil)
				gone <- err
			}()
			r.Until("the other waits", func() bool { return len(r.tickets(key)) == 2 })
			r.Until("the other knows that it waits", waiting.Load)
			cancel()
			if err := <-gone; !errors.Is(err, dlm.ErrHeld) || !errors.Is(err, context.Canceled) {
				t.Fatalf("the other waited for %q: %v", key, err)
			}
		}
		r.Until("the other has left", func() bool { return len(r.tickets(key)) == 1 })
		r.Release(l)
		r.Until("all keys of the lock are gone", func() bool { return len(r.keys(key+"/")) == 0 })
	}
}

// Consul keeps a lock free for some time after its holder died if that is asked
// for, and not otherwise.
func testLockDelay(t *testing.T, list []*servers.Consul) {
	for _, delay := range []time.Duration{0, 3 * time.Second} {
		for _, waited := range []bool{false, true} {
			t.Run(fmt.Sprintf("%v/%t", delay, waited), func(t *testing.T) {
				t.Parallel()
				r := newFixture(t, list)
				with := func(_ *consullock.Config, o *consullock.Options) { o.LockDelay = delay }
				a, b, c := r.manager(nil, with), r.manager(nil, with), r.manager(nil, with)
				const ttl = 10 * time.Minute
				l := r.Acquire(a, "k", ttl)
				if waited {
					// A holder that waited has another kind of ticket.
					next := r.queue(b, "k", ttl)
					r.Release(l)
					l = r.Await(next, "the waiter")
				}
				next := r.queue(c, "k", ttl)
				if got := r.sessionOf(r.tickets("k")[0]).LockDelay; got != delay {
					t.Errorf("the holder's session has a lock-delay of %v, want %v", got, delay)
				}
				ended := time.Now()
				r.destroy(r.tickets("k")[0].Session)
				r.Lost(l, dlm.ReasonSession)
				if _, err := a.TryLock(r.Ctx(), "k", ttl); !errors.Is(err, dlm.ErrHeld) {
					t.Errorf("a try passes a waiter: %v", err)
				}
				second := r.Await(next, "the waiter behind a session that was ended")
				if took := time.Since(ended); took < delay {
					t.Errorf("after %v, want not before %v", took, delay)
				}
				if second.Token <= l.Token {
					t.Errorf("token %d after %d", second.Token, l.Token)
				}
				// A lock that is given back is free at once.
				r.Release(second)
				longer := func(_ *consullock.Config, o *consullock.Options) { o.LockDelay = 20 * delay }
				last := r.Acquire(r.manager(nil, longer), "k", ttl)
				r.destroy(r.tickets("k")[0].Session)
				r.Lost(last, dlm.ReasonSession)
				if _, err := b.TryLock(r.Ctx(), "k", ttl); errors.Is(err, dlm.ErrHeld) != (delay > 0) {
					t.Errorf("a try after the end of a session: %v", err)
				}
			})
		}
	}
}

// More locks are waited for than are watched.
func testManyLocksAreWaitedFor(t *testing.T, list []*servers.Consul) {
	r := newFixture(t, list)
	a, b := r.manager(nil), r.manager(nil)
	const n, ttl = 40, time.Minute
	var locks []*dlm.Lock
	var got []<-chan *dlm.Lock
	for i := range n {
		key := fmt.Sprint("k", i)
		locks = append(locks, r.Acquire(a, key, ttl))
		got = append(got, r.queue(b, key, ttl))
	}
	begin := time.Now()
	for _, l := range locks {
		r.Release(l)
	}
	for i, next := range got {
		l := r.Await(next, fmt.Sprintf("the waiter of lock %d", i))
		if l.Token <= locks[i].Token {
			t.Errorf("token %d after %d", l.Token, locks[i].Token)
		}
		r.Release(l)
	}
	t.Logf("all were handed over within %v", time.Since(begin))
}

// A server that hangs: Done closes at the deadline, and calls end with their
// contexts. TestLossIsOnTimeWhileServerHangs and TestCallsEndWithTheirContext check the
// exact times.
func TestServerHangs(t *testing.T) {
	t.Parallel()
	r := newFixture(t, servers.StartConsulCluster(t, 1, nil))
	m := r.manager(nil)
	const ttl = 3 * time.Second
	l := r.Acquire(m, "k", ttl)
	r.list[0].Pause()
	defer r.list[0].Resume()
	r.EndsBy(l, time.Now().Add(ttl), dlm.ReasonExpired)
	ctx, cancel := context.WithTimeout(t.Context(), 200*time.Millisecond)
	defer cancel()
	if _, err := m.TryLock(ctx, "k2", ttl); err == nil || !errors.Is(err, context.DeadlineExceeded) {
		t.Errorf("a server that hangs answers %v", err)
	}
}

func TestServerComesBackEmpty(t *testing.T) {
	t.Parallel()
	r := newFixture(t, servers.StartConsulCluster(t, 1, nil))
	a, b := r.manager(nil), r.manager(nil)
	l := r.Acquire(a, "k", time.Minute)
	r.Release(r.Acquire(b, "other", time.Minute)) // leaves an idle session
	r.list[0].RestartEmpty()
	r.Lost(l, dlm.ReasonSession, dlm.ReasonGone)
	r.Release(r.Acquire(b, "k", time.Minute))
	r.Release(r.Acquire(a, "k", time.Minute))
}
