package etcdlock_test

import (
	"context"
	"errors"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/driver"
)

// extend renews a grant once.
func (r *fixture) extend(b driver.Backend, lease driver.Lease, ttl time.Duration) (driver.Lease, error) {
	lease.TTL = ttl
	batch := []driver.Renewal{{Lease: lease}}
	b.Extend(r.Ctx(), batch)
	return batch[0].Lease, batch[0].Err
}

func (r *fixture) delete(name string) {
	r.Helper()
	if _, err := r.admin.Delete(r.Ctx(), name); err != nil {
		r.Fatal(err)
	}
}

func (r *fixture) nothingLeft() {
	r.Helper()
	r.Until("nothing is left", func() bool { return len(r.keys("k")) == 0 })
}

// acquireAgain acquires a lock whose owner's first request was not answered.
func (r *fixture) acquireAgain(b driver.Backend, req driver.Request) driver.Lease {
	r.Helper()
	if _, err := b.Acquire(r.Ctx(), req); err == nil || errors.Is(err, driver.ErrNotApplied) {
		r.Fatalf("%v, want an unknown outcome", err)
	}
	lease, err := b.Acquire(r.Ctx(), req)
	if err != nil {
		r.Fatal(err)
	}
	return lease
}

// What is done about a request that was not answered, once its owner's grant is lost, does
// not touch the grant that he has got since.
func TestNewGrantIsLeftAlone(t *testing.T) {
	for _, tc := range []struct {
		name string
		sent bool // before the new grant is made
	}{
		{"by what is sent late", false},
		{"by what is answered late", true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, single(t))
			var created, deleted atomic.Bool
			sent, again, over := make(chan struct{}), make(chan struct{}), make(chan struct{})
			b := r.backend(nil, intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
				switch {
				case creates(call) && created.CompareAndSwap(false, true):
					_ = send(ctx)
					return errNoAnswer
				case deletes(call) && deleted.CompareAndSwap(false, true):
					defer close(over)
					if !tc.sent {
						close(sent)
						<-again
						return send(ctx)
					}
					err := send(ctx)
					close(sent)
					<-again
					return err
				}
				return send(ctx)
			}))
			req := exclusive("k", time.Hour)
			req.Enqueue = true
			lease := r.acquireAgain(b, req)
			r.delete(r.keys("k")[0])
			if _, err := r.extend(b, lease, req.TTL); !errors.Is(err, driver.ErrLost) {
				t.Fatalf("renewed: %v", err)
			}
			<-sent
			lease, err := b.Acquire(r.Ctx(), req)
			close(again)
			if err != nil {
				t.Fatal(err)
			}
			<-over
			for end := time.Now().Add(300 * time.Millisecond); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
				if len(r.keys("k")) != 1 {
					t.Fatal("the new grant is deleted")
				}
			}
			if err := b.Release(r.Ctx(), lease); err != nil {
				t.Error(err)
			}
			r.nothingLeft()
		})
	}
}

// lateTicket has a client's first request for a ticket go astray, and returns what brings it
// to the server after all.
func (r *fixture) lateTicket() (arrive func(), change func(*clientv3.Config)) {
	var late func() error
	return func() {
			r.Helper()
			if err := late(); err != nil || len(r.keys("k")) != 1 {
				r.Fatalf("the request did not make a ticket: %v", err)
			}
		}, intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
			if creates(call) && late == nil {
				late = func() error { return send(context.WithoutCancel(ctx)) }
				return errNoAnswer
			}
			return send(ctx)
		})
}

// A request that was not answered may make its ticket when the owner has lost his grant.
// Nobody asks for that ticket any more, and it does not stay.
func TestTicketComesAfterLoss(t *testing.T) {
	for _, tc := range []struct {
		name string
		ttl  time.Duration // of the renewal that tells of the loss
	}{
		{"told by a renewal", time.Hour},
		{"told by a move to another lease", 2 * time.Hour},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, single(t))
			arrive, astray := r.lateTicket()
			var failed atomic.Bool
			arrived := make(chan struct{})
			b := r.backend(nil, astray, intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
				switch {
				case moves(call):
					r.delete(r.keys("k")[0])
				case deletes(call):
					<-arrived
					if failed.CompareAndSwap(false, true) {
						return errNoAnswer // it is not given up for that
					}
				}
				return send(ctx)
			}))
			req := exclusive("k", time.Hour)
			req.Enqueue = true
			lease := r.acquireAgain(b, req)
			if tc.ttl == req.TTL {
				r.delete(r.keys("k")[0])
			}
			if _, err := r.extend(b, lease, tc.ttl); !errors.Is(err, driver.ErrLost) {
				t.Fatalf("%v, want ErrLost", err)
			}
			arrive()
			close(arrived)
			r.nothingLeft()
		})
	}
}

// The same if the owner does not know of the loss yet when he releases the lock.
func TestTicketComesBeforeRelease(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	arrive, astray := r.lateTicket()
	b := r.backend(nil, astray)
	req := exclusive("k", time.Hour)
	req.Enqueue = true
	lease := r.acquireAgain(b, req)
	r.delete(r.keys("k")[0])
	arrive()
	if err := b.Release(r.Ctx(), lease); !errors.Is(err, driver.ErrLost) {
		t.Errorf("released: %v", err)
	}
	r.nothingLeft()
}

// understateTTL reports new leases of one TTL as shorter, in seconds. The client
// soon finds them about to expire, but they survive a stall.
func understateTTL(granted, reported int64) func(*clientv3.Config) {
	return afterResponse(func(resp *pb.LeaseGrantResponse) {
		if resp.TTL == granted {
			resp.TTL = reported
		}
	})
}

// A waiter whose lease is about to end gets another one. If he is granted the lock
// meanwhile, it does not end earlier for that.
func TestGrantOvertakesRescue(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	other := r.backend(nil)
	first := exclusive("k", 20*time.Second)
	first.Owner = "first"
	held, err := other.Acquire(r.Ctx(), first)
	if err != nil {
		t.Fatal(err)
	}
	var queued atomic.Bool
	rescuing := make(chan struct{})
	granted, grant := context.WithCancel(t.Context())
	defer grant()
	b := r.backend(nil, blockKeepAlive, understateTTL(20, 2), intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
		if strings.Contains(call, "LeaseGrant") && queued.CompareAndSwap(true, false) {
			close(rescuing)
			<-granted.Done()
		}
		return send(ctx)
	}))
	req := exclusive("k", time.Hour)
	req.Enqueue = true
	wantHeld(t, b, req)
	queued.Store(true)
	r.Until("the waiter's lease is about to end", func() bool {
		wantHeld(t, b, req)
		select {
		case <-rescuing:
			return true
		default:
			return false
		}
	})
	if err := other.Release(r.Ctx(), held); err != nil {
		t.Fatal(err)
	}
	if _, err := b.Acquire(r.Ctx(), req); err != nil {
		t.Fatal(err)
	}
	lease := r.lease(r.keys("k")[0])
	grant()
	for end := time.Now().Add(500 * time.Millisecond); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if r.lease(r.keys("k")[0]) != lease {
			t.Fatal("the grant was moved to another lease")
		}
	}
}

// An answer that tells of a ticket may be older than that ticket's end: it is no grant.
func TestAnswerIsOlderThanDeletion(t *testing.T) {
	for _, tc := range []struct {
		name  string
		reads func(call string) bool
		ask   func(r *fixture, b driver.Backend, req driver.Request, token int64) (driver.Lease, error)
	}{
		{"to an acquisition", creates, func(r *fixture, b driver.Backend, req driver.Request, _ int64) (driver.Lease, error) {
			return b.Acquire(r.Ctx(), req)
		}},
		{"to a renewal", func(call string) bool {
			return strings.Contains(call, "sort_target:CREATE") && !creates(call)
		}, func(r *fixture, b driver.Backend, req driver.Request, token int64) (driver.Lease, error) {
			return r.extend(b, driver.Lease{Key: req.Key, Owner: req.Owner, Token: token}, req.TTL)
		}},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, single(t))
			var lose, asking, purging atomic.Bool
			deleting, read, deleted := make(chan struct{}), make(chan struct{}), make(chan struct{})
			b := r.backend(nil, loseAnswers(&lose), intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
				switch {
				case deletes(call) && purging.CompareAndSwap(false, true):
					close(deleting)
					<-read
					// The answer to the deletion is taken before the one that is held back.
					defer time.AfterFunc(100*time.Millisecond, func() { close(deleted) })
				case tc.reads(call) && asking.CompareAndSwap(true, false):
					err := send(ctx)
					close(read)
					<-deleted
					return err
				}
				return send(ctx)
			}))
			req := exclusive("k", 20*time.Second)
			if _, err := b.Acquire(r.Ctx(), req); err != nil {
				t.Fatal(err)
			}
			name := r.keys("k")[0]
			resp, err := r.admin.Get(r.Ctx(), name)
			if err != nil {
				t.Fatal(err)
			}
			token, lease := resp.Kvs[0].CreateRevision, r.lease(name)
			// The ticket is on another lease, of which the backend does not know.
			lose.Store(true)
			if _, err := r.extend(b, driver.Lease{Key: "k", Owner: req.Owner, Token: token}, time.Hour); err == nil {
				t.Fatal("answered")
			}
			lose.Store(false)
			r.endLease(b, lease, req.TTL)
			<-deleting
			asking.Store(true)
			got, err := tc.ask(r, b, req, token)
			if err == nil && got.Token == token {
				t.Errorf("granted by a ticket that is deleted: %+v", got)
			}
		})
	}
}

// endLease revokes a lease that a backend uses for a TTL, and returns when the backend
// knows.
func (r *fixture) endLease(b driver.Backend, lease clientv3.LeaseID, ttl time.Duration) {
	r.Helper()
	if _, err := r.admin.Revoke(r.Ctx(), lease); err != nil {
		r.Fatal(err)
	}
	if _, err := b.Acquire(r.Ctx(), exclusive("other", ttl)); err != nil {
		r.Fatal(err)
	}
}

// A grant that may have been put on another lease is not relied on to be on the old one.
func TestGrantIsNotLostWithFormerLease(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	var lose atomic.Bool
	b := r.backend(nil, loseAnswers(&lose))
	const ttl = 20 * time.Second
	lease, err := b.Acquire(r.Ctx(), exclusive("k", ttl))
	if err != nil {
		t.Fatal(err)
	}
	former := r.lease(r.keys("k")[0])
	lose.Store(true)
	if _, err := r.extend(b, lease, time.Hour); err == nil {
		t.Fatal("answered")
	}
	lose.Store(false)
	r.Until("the grant is renewed", func() bool {
		_, err := r.extend(b, lease, ttl)
		return err == nil
	})
	r.endLease(b, former, ttl)
	if _, err := r.extend(b, lease, ttl); err != nil {
		t.Errorf("it went with a lease that it had left: %v", err)
	}
}

// etcd also says that there is no space of the request that took the last of it. A grant is
// known to be where it is all the same, and is renewed while there is no space.
func TestNoSpaceToMove(t *testing.T) {
	for _, tc := range []struct {
		name string
		done bool
	}{
		{"refused", false},
		{"carried out", true},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, single(t))
			b := r.backend(nil, intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
				if !moves(call) {
					return send(ctx)
				}
				if tc.done {
					_ = send(ctx)
				}
				return rpctypes.ErrGRPCNoSpace
			}))
			const ttl = 20 * time.Second
			lease, err := b.Acquire(r.Ctx(), exclusive("k", ttl))
			if err != nil {
				t.Fatal(err)
			}
			_, err = r.extend(b, lease, time.Hour)
			wantProblem(t, err, driver.ErrNotApplied, etcdlock.ProblemNoSpace)
			lease, err = r.extend(b, lease, ttl)
			if err != nil {
				t.Fatalf("not renewed: %v", err)
			}
			resp, err := r.admin.TimeToLive(r.Ctx(), r.lease(r.keys("k")[0]))
			if err != nil {
				t.Fatal(err)
			}
			if want := time.Duration(resp.GrantedTTL) * time.Second; lease.TTL != want {
				t.Errorf("renewed for %v, on a lease of %v", lease.TTL, want)
			}
		})
	}
}

// A ticket that was made with the last space is deleted, which does not harm the next one
// of the same owner however late it comes.
func TestNoSpaceToAcquire(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	var created atomic.Bool
	var late func() error
	b := r.backend(nil, intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
		switch {
		case creates(call) && created.CompareAndSwap(false, true):
			_ = send(ctx)
			return rpctypes.ErrGRPCNoSpace
		case deletes(call) && late == nil:
			late = func() error { return send(context.WithoutCancel(ctx)) }
			return errNoAnswer
		}
		return send(ctx)
	}))
	req := exclusive("k", 20*time.Second)
	_, err := b.Acquire(r.Ctx(), req)
	wantProblem(t, err, driver.ErrNotApplied, etcdlock.ProblemNoSpace)
	var lease driver.Lease
	r.Until("the lock is to be had", func() bool {
		lease, err = b.Acquire(r.Ctx(), req)
		return err == nil
	})
	if err := late(); err != nil {
		t.Fatal(err)
	}
	if _, err := r.extend(b, lease, req.TTL); err != nil {
		t.Errorf("the grant is deleted: %v", err)
	}
}
