package etcdlock_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestLeaderIsKilled(t *testing.T) {
	t.Parallel()
	r := newFixture(t, ownThree(t))
	a, b, c := r.manager(nil, renewOften), r.manager(nil, nil), r.manager(nil, nil)
	const ttl = 12 * time.Second
	l := r.Acquire(a, "k", ttl)
	second := r.queue(b, "k", ttl)
	third := r.queue(c, "k", ttl)
	servers.EtcdLeader(t, r.members).Kill()
	// The locks of nobody are lost, and those who wait go on waiting.
	for end := time.Now().Add(ttl + 2*time.Second); time.Now().Before(end); time.Sleep(20 * time.Millisecond) {
		r.Held(l)
		select {
		case <-second:
			t.Fatal("a waiter was let in beside the holder")
		default:
		}
	}
	r.Release(l)
	next := r.Await(second, "the first waiter after a new leader")
	if next.Token <= l.Token {
		t.Errorf("token %d after %d", next.Token, l.Token)
	}
	r.Release(next)
	r.Release(r.Await(third, "the second waiter after a new leader"))
}

func TestCutOff(t *testing.T) {
	t.Parallel()
	members := three(t)
	for n := longtest.Pick(3, 1); n <= 3; n++ {
		t.Run(fmt.Sprint(n), func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, members)
			cut := rig.NewNetwork(t)
			// As the package's documentation wants it.
			a, b := r.manager(cut, nil, func(cfg *clientv3.Config) {
				cfg.DialKeepAliveTime, cfg.DialKeepAliveTimeout = 10*time.Second, 2*time.Second
			}), r.manager(nil, nil)
			// The client does not notice within this time that members are silent.
			const ttl = 6 * time.Second
			l := r.Acquire(a, "k", ttl)
			r.Release(r.Acquire(a, "warm", ttl))
			next := r.queue(b, "k", time.Minute)
			for _, e := range members[:n] {
				p, err := cut.Proxy(e.Addr())
				if err != nil {
					t.Fatal(err)
				}
				p.Blackhole()
			}
			if n < 3 {
				r.StaysHeld(b, 4*ttl, l)
				r.Release(l)
				r.Release(r.Await(next, "the waiter"))
				r.Release(r.Acquire(a, "k2", ttl))
				return
			}
			second := r.Await(next, "the waiter behind a partitioned holder")
			if l.Err() == nil {
				t.Error("the waiter was granted before the holder knew of its loss")
			}
			r.Lost(l, dlm.ReasonExpired)
			if second.Token <= l.Token {
				t.Errorf("token %d after %d", second.Token, l.Token)
			}
			cut.Apply((*servers.Proxy).Resume)
			r.Release(second)
			r.Release(r.Acquire(a, "k", ttl))
		})
	}
}

// One lease that ends takes its own locks along, and no others.
func TestLeaseIsRevoked(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	backend, err := etcdlock.New(connect(t, r.members, nil), &etcdlock.Options{Prefix: r.prefix, WaiterTTL: time.Hour})
	r.Must(err)
	a, b := r.Manage(backend, nil), r.manager(nil, nil)
	const revoked, kept = 10 * time.Minute, 9 * time.Second
	var locks, others []*dlm.Lock
	for i := range 5 {
		locks = append(locks, r.Acquire(a, fmt.Sprint("revoked", i), revoked))
		others = append(others, r.Acquire(a, fmt.Sprint("kept", i), kept))
	}
	r.Acquire(b, "k", time.Hour)
	waiter := r.queue(a, "k", revoked)
	tickets := r.keys("k")
	lease := r.lease(r.keys("revoked0")[0])
	if r.lease(tickets[1]) != lease {
		t.Errorf("the waiter's ticket is not on the same lease as locks of this TTL")
	}
	if _, err := r.admin.Revoke(r.Ctx(), lease); err != nil {
		t.Fatal(err)
	}
	for _, l := range locks {
		r.Lost(l, dlm.ReasonSession, dlm.ReasonGone)
	}
	for end := time.Now().Add(kept + 2*time.Second); time.Now().Before(end); time.Sleep(50 * time.Millisecond) {
		r.Held(others...)
	}
	select {
	case <-waiter:
		t.Fatal("a waiter was granted a lock that another holds")
	default:
	}
	r.Until("the waiter has a new ticket", func() bool { return len(r.keys("k")) == 2 })
	r.Release(r.Acquire(a, "revoked0", revoked))
	if err := b.Close(r.Ctx()); err != nil {
		t.Fatal(err)
	}
	r.Release(r.Await(waiter, "the waiter whose lease had ended"))
}

func TestKeyIsDeleted(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	a, b := r.manager(nil, nil), r.manager(nil, nil)
	const ttl = time.Hour // no renewal can report the loss
	l, other := r.Acquire(a, "k", ttl), r.Acquire(a, "other", ttl)
	r.StaysHeld(b, time.Second, l) // its key is watched by now
	next := r.queue(b, "k", ttl)
	if _, err := r.admin.Delete(r.Ctx(), r.keys("k")[0]); err != nil {
		t.Fatal(err)
	}
	r.Lost(l, dlm.ReasonGone)
	r.Release(r.Await(next, "the waiter behind a lock whose key was deleted"))
	r.Held(other)
	r.Release(other)
}

// A late release leaves a key of the same name that somebody else has made.
func TestKeyOfTheSameName(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	b, err := etcdlock.New(connect(t, r.members, nil), &etcdlock.Options{Prefix: r.prefix})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	lease, err := b.Acquire(r.Ctx(), driver.Request{Key: "k", Owner: "owner", TTL: time.Minute, Limit: 1})
	if err != nil {
		t.Fatal(err)
	}
	name := r.keys("k")[0]
	ticket, err := r.admin.Get(r.Ctx(), name)
	if err != nil || len(ticket.Kvs) != 1 {
		t.Fatalf("reading %q: %v, %v", name, ticket, err)
	}
	if _, err := r.admin.Revoke(r.Ctx(), r.lease(name)); err != nil {
		t.Fatal(err)
	}
	other, err := r.admin.Grant(r.Ctx(), 60)
	if err != nil {
		t.Fatal(err)
	}
	if _, err := r.admin.Put(r.Ctx(), name, string(ticket.Kvs[0].Value), clientv3.WithLease(other.ID)); err != nil {
		t.Fatal(err)
	}
	if err := b.Release(r.Ctx(), lease); !errors.Is(err, driver.ErrLost) {
		t.Errorf("release of a lost lock: %v", err)
	}
	if left := r.keys("k"); len(left) != 1 || left[0] != name {
		t.Errorf("%q is left, want %q", left, name)
	}
	if _, err := r.admin.Revoke(r.Ctx(), other.ID); err != nil {
		t.Error(err)
	}
}

// Connections that are cut again and again, and all streams with them, are no loss.
// The watch stands again each time, and the observer is told.
func TestConnectionsAreCut(t *testing.T) {
	t.Parallel()
	const cuts, ttl = 4, 20 * time.Second
	r := newFixture(t, single(t))
	cut := rig.NewNetwork(t)
	ended, up := make(listenErrors, 100), make(chan struct{}, 100)
	backend := r.backend(cut)
	a, err := dlm.NewManager(drivertest.Intercept(backend, drivertest.Hooks{
		Listen: func(ctx context.Context, manager string, handle func(driver.Event)) error {
			return backend.Listen(ctx, manager, func(e driver.Event) {
				handle(e)
				if e.Kind == driver.EventUp {
					up <- struct{}{}
				}
			})
		},
	}), &dlm.LockConfig{RenewInterval: 300 * time.Millisecond, Observer: ended})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = a.Close(r.Ctx()) })
	b := r.manager(nil, nil)
	l := r.Acquire(a, "k", ttl)
	held := r.Acquire(b, "held", time.Minute)
	next := r.queue(a, "held", time.Minute)
	for i := range cuts {
		select {
		case <-up:
		case <-time.After(rig.Timeout):
			t.Fatalf("the watch does not stand again after %d cuts", i)
		}
		for len(ended) > 0 { // attempts to get here
			<-ended
		}
		before := l.Deadline()
		cut.Apply((*servers.Proxy).Reset)
		select {
		case <-ended:
		case <-time.After(rig.Timeout):
			t.Fatalf("cut %d was not told of", i)
		}
		r.Until("the lock is renewed", func() bool {
			r.Held(l)
			return l.Deadline().After(before)
		})
		if _, err := b.TryLock(r.Ctx(), "k", ttl); !errors.Is(err, dlm.ErrHeld) {
			t.Fatalf("another asks for a key that is held: %v", err)
		}
	}
	r.Release(held)
	r.Release(r.Await(next, "the waiter whose watch was cut"))
	r.Held(l)
	r.Release(l)
}

// listenErrors is an observer that passes on that a subscription has ended.
type listenErrors chan error

func (c listenErrors) Observe(e dlm.Event) {
	if e.Kind == dlm.EventStoreError && e.Op == "listen" {
		c <- e.Err
	}
}

// blockKeepAlive has a client's leases never renewed.
func blockKeepAlive(cfg *clientv3.Config) {
	cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainStreamInterceptor(func(
		ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, streamer grpc.Streamer, opts ...grpc.CallOption,
	) (grpc.ClientStream, error) {
		if strings.HasSuffix(method, "/LeaseKeepAlive") {
			<-ctx.Done()
			return nil, ctx.Err()
		}
		return streamer(ctx, desc, cc, method, opts...)
	}))
}

func TestKeepAliveIsBlocked(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	a := r.manager(nil, renewOften, blockKeepAlive)
	b := r.manager(nil, nil)
	const ttl = 8 * time.Second
	l := r.Acquire(a, "k", ttl)
	// The lock goes from lease to lease as long as these can be had.
	r.StaysHeld(b, longtest.Pick(3*ttl/2, 5*ttl), l)
	next := r.queue(b, "k", ttl)
	r.Release(l)
	r.Release(r.Await(next, "the waiter behind a holder without keep-alive"))
}

// wrapStream wraps a client's streams of one method.
func wrapStream(name string, wrap func(grpc.ClientStream) grpc.ClientStream) func(*clientv3.Config) {
	return func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainStreamInterceptor(func(
			ctx context.Context, desc *grpc.StreamDesc, cc *grpc.ClientConn, method string, streamer grpc.Streamer, opts ...grpc.CallOption,
		) (grpc.ClientStream, error) {
			s, err := streamer(ctx, desc, cc, method, opts...)
			if err == nil && strings.HasSuffix(method, name) {
				s = wrap(s)
			}
			return s, err
		}))
	}
}

// mutedStream is a stream by which nothing arrives any more, though it stands.
type mutedStream struct {
	grpc.ClientStream
	muted <-chan struct{}
}

func (s mutedStream) RecvMsg(m any) error {
	err := s.ClientStream.RecvMsg(m)
	select {
	case <-s.muted:
		<-s.Context().Done()
		return s.Context().Err()
	default:
		return err
	}
}

// A watch that is silent is given up, and another one begun.
func TestWatchIsSilent(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	var opened atomic.Int64
	muted := make(chan struct{})
	a := r.manager(nil, nil, wrapStream("/Watch", func(s grpc.ClientStream) grpc.ClientStream {
		if opened.Add(1) == 1 {
			return mutedStream{s, muted}
		}
		return s
	}))
	b := r.manager(nil, nil)
	l := r.Acquire(b, "k", time.Minute)
	next := r.queue(a, "k", time.Minute)
	close(muted)
	r.Until("another watch", func() bool { return opened.Load() > 1 })
	r.Release(l)
	r.Release(r.Await(next, "the waiter whose watch was silent"))
}

// The waiter's watch breaks, and what happened before it comes back is in no
// history any more.
func TestCompactionWhileWaiting(t *testing.T) {
	t.Parallel()
	r := newFixture(t, ownSingle(t))
	cut := rig.NewNetwork(t)
	a, b, c := r.manager(nil, nil), r.manager(cut, nil), r.manager(nil, nil)
	const ttl = 20 * time.Second
	l := r.Acquire(a, "k", ttl)
	second := r.queue(b, "k", ttl)
	third := r.queue(c, "k", ttl)
	compact := func() {
		var rev int64
		for range 100 {
			resp, err := r.admin.Put(r.Ctx(), r.prefix+"noise", "x")
			if err != nil {
				t.Fatal(err)
			}
			rev = resp.Header.Revision
		}
		if _, err := r.admin.Compact(r.Ctx(), rev, clientv3.WithCompactPhysical()); err != nil {
			t.Fatal(err)
		}
	}
	compact()
	cut.Apply((*servers.Proxy).Refuse)
	compact()
	cut.Apply((*servers.Proxy).Resume)
	compact()
	r.Release(l)
	r.Release(r.Await(second, "the waiter whose watch was broken"))
	r.Release(r.Await(third, "the waiter behind it"))
	if left := r.keys("k"); len(left) != 0 {
		t.Errorf("left behind: %q", left)
	}
}

// A request that was given up and withdrawn does not come into effect, wherever
// it was held up.
func TestLateRequest(t *testing.T) {
	t.Parallel()
	r := newFixture(t, stableThree(t))
	cut := rig.NewNetwork(t)
	client := connect(t, r.members, cut)
	b, err := etcdlock.New(client, &etcdlock.Options{Prefix: r.prefix})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { b.Close() })
	warm := driver.Request{Key: "warm", Owner: "o", TTL: 20 * time.Second, Limit: 1}
	if _, err := b.Acquire(r.Ctx(), warm); err != nil {
		t.Fatal(err)
	}
	reached := map[uint64]bool{}
	r.Until("the client is connected to all members", func() bool {
		resp, err := client.Get(r.Ctx(), r.prefix)
		r.Must(err)
		reached[resp.Header.MemberId] = true
		return len(reached) == len(r.members)
	})
	for i, member := range r.members {
		p, err := cut.Proxy(member.Addr())
		if err != nil {
			t.Fatal(err)
		}
		p.Hold(servers.Up)
		var reqs []driver.Request
		r.Until("a request is held up", func() bool { // the client uses the members in turn
			req := waiting("k", fmt.Sprint(i, "-", len(reqs)))
			reqs = append(reqs, req)
			ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
			defer cancel()
			_, err := b.Acquire(ctx, req)
			return errors.Is(err, context.DeadlineExceeded) && !errors.Is(err, driver.ErrNotApplied)
		})
		for _, req := range reqs {
			r.withdraw(b, req)
		}
		p.Resume()
	}
	for end := time.Now().Add(500 * time.Millisecond); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
		if left := r.keys("k"); len(left) != 0 {
			t.Fatalf("came late: %q", left)
		}
	}
	if err := b.Release(r.Ctx(), driver.Lease{Key: "warm", Owner: "o"}); err != nil {
		t.Fatal(err)
	}
}
