package etcdlock_test

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"go.etcd.io/etcd/api/v3/mvccpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"google.golang.org/grpc"
	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// However often a lock is taken, etcd has no more names to walk over than there were
// tickets at one time.
func TestNamesAreUsedAgain(t *testing.T) {
	versions(t, func(t *testing.T, start func(testing.TB) []*servers.Etcd) {
		r := newFixture(t, start(t))
		m := r.manager(nil, nil)
		const callers, rounds = 4, 25
		var wg sync.WaitGroup
		for range callers {
			wg.Go(func() {
				for range rounds {
					r.Release(r.Acquire(m, "k", 20*time.Second))
				}
			})
		}
		wg.Wait()
		names, made := map[string]bool{}, 0
		begin := r.prefix + "k\x00"
		for resp := range r.admin.Watch(r.Ctx(), begin, clientv3.WithPrefix(), clientv3.WithRev(1)) {
			for _, e := range resp.Events {
				if e.Type == mvccpb.PUT && e.IsCreate() {
					names[string(e.Kv.Key)] = true
					made++
				}
			}
			if made == callers*rounds || resp.Err() != nil {
				break
			}
		}
		if made != callers*rounds || len(names) > callers {
			t.Errorf("%d tickets under %d names, want %d under at most %d", made, len(names), callers*rounds, callers)
		}
	})
}

// What the store has under a name, and is another's, is neither taken for one's own nor
// overwritten nor deleted.
func TestNameIsOccupied(t *testing.T) {
	versions(t, func(t *testing.T, start func(testing.TB) []*servers.Etcd) {
		for _, limit := range []int{1, 2} {
			t.Run(fmt.Sprint(limit), func(t *testing.T) {
				t.Parallel()
				r := newFixture(t, start(t))
				b := r.backend(nil)
				req := exclusive("k", 20*time.Second)
				req.Limit = limit
				lease, err := b.Acquire(r.Ctx(), req)
				if err != nil {
					t.Fatal(err)
				}
				name := r.keys("k")[0]
				resp, err := r.admin.Get(r.Ctx(), name)
				if err != nil {
					t.Fatal(err)
				}
				// It becomes the ticket of another, while this one is believed to hold.
				others := strings.Replace(string(resp.Kvs[0].Value), " o ", " p ", 1)
				replace := func() {
					t.Helper()
					for _, op := range []clientv3.Op{clientv3.OpDelete(name), clientv3.OpPut(name, others)} {
						if _, err := r.admin.Do(r.Ctx(), op); err != nil {
							t.Fatal(err)
						}
					}
				}
				still := func(what string) {
					t.Helper()
					resp, err := r.admin.Get(r.Ctx(), name)
					if err != nil || len(resp.Kvs) != 1 || string(resp.Kvs[0].Value) != others || resp.Kvs[0].Version != 1 {
						t.Fatalf("%s: the other has %v, %v", what, resp, err)
					}
				}
				replace()
				batch := []driver.Renewal{{Lease: lease}}
				b.Extend(r.Ctx(), batch)
				if _, ok := errors.AsType[*driver.LostError](batch[0].Err); !ok {
					t.Errorf("renewed: %v", batch[0].Err)
				}
				still("a renewal")
				if err := b.Release(r.Ctx(), lease); !errors.Is(err, driver.ErrLost) {
					t.Errorf("released: %v", err)
				}
				still("a release")
				for range limit - 1 { // what the other leaves is to be had
					if _, err := b.Acquire(r.Ctx(), req); err != nil {
						t.Fatal(err)
					}
				}
				third := req
				third.Owner = "third"
				wantHeld(t, b, third)
				still("an attempt")
				third.Enqueue = true
				for range 2 {
					wantHeld(t, b, third)
				}
				still("a waiter")
				if n := len(r.keys("k")); n != limit+1 {
					t.Errorf("%d tickets, want %d", n, limit+1)
				}
				if _, err := r.admin.Delete(r.Ctx(), name); err != nil {
					t.Fatal(err)
				}
				if _, err := b.Acquire(r.Ctx(), third); err != nil {
					t.Fatal(err)
				}
				// A withdrawal that comes late finds another under the name.
				name = r.keys("k")[limit-1]
				replace()
				if err := b.Release(r.Ctx(), driver.Lease{Key: "k", Owner: "third"}); err != nil {
					t.Error(err)
				}
				still("a withdrawal")
			})
		}
	})
}

// One who has only heard of an owner by its value withdraws that owner's ticket alone.
func TestWithdrawalByAnotherClient(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	a, b := r.backend(nil), r.backend(nil)
	holder, waiter := exclusive("k", 20*time.Second), exclusive("k", 20*time.Second)
	waiter.Owner, waiter.Enqueue = "waiter", true
	lease, err := a.Acquire(r.Ctx(), holder)
	if err != nil {
		t.Fatal(err)
	}
	wantHeld(t, a, waiter)
	if err := b.Release(r.Ctx(), driver.Lease{Key: "k", Owner: "waiter"}); err != nil {
		t.Error(err)
	}
	if n := len(r.keys("k")); n != 1 {
		t.Errorf("%d tickets, want 1", n)
	}
	if again, err := b.Acquire(r.Ctx(), holder); err != nil || again.Token != lease.Token {
		t.Errorf("asked for by another client: %+v, %v", again, err)
	}
	if err := b.Release(r.Ctx(), lease); err != nil {
		t.Error(err)
	}
	if n := len(r.keys("k")); n != 0 {
		t.Errorf("%d tickets are left", n)
	}
}

// intercept has a function around each call of a client. It is told the method with the
// request, and sends it, or does not.
func intercept(f func(ctx context.Context, call string, send func(context.Context) error) error) func(*clientv3.Config) {
	return func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			return f(ctx, method+" "+fmt.Sprint(req), func(ctx context.Context) error { return invoke(ctx, method, req, reply, cc, opts...) })
		}))
	}
}

// afterResponse passes a client's responses of one type to f, which may change them.
func afterResponse[T any](f func(*T)) func(*clientv3.Config) {
	return func(cfg *clientv3.Config) {
		cfg.DialOptions = append(cfg.DialOptions, grpc.WithChainUnaryInterceptor(func(
			ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption,
		) error {
			err := invoke(ctx, method, req, reply, cc, opts...)
			if resp, ok := reply.(*T); ok {
				f(resp)
			}
			return err
		}))
	}
}

var errNoAnswer = status.Error(codes.Unknown, "the answer is lost")

// loseAnswers has a client lose the answers to what writes a ticket, for as long as it is
// told to.
func loseAnswers(lose *atomic.Bool) func(*clientv3.Config) {
	return intercept(func(ctx context.Context, call string, send func(context.Context) error) error {
		err := send(ctx)
		if err == nil && lose.Load() && (creates(call) || moves(call)) {
			return errNoAnswer
		}
		return err
	})
}

// creates, moves and deletes say what a call does to a ticket.
func creates(call string) bool {
	return strings.Contains(call, "request_put") && strings.Contains(call, "sort_target:CREATE")
}

func moves(call string) bool {
	return strings.Contains(call, "request_put") && strings.Contains(call, "target:MOD") && !creates(call) && !deletes(call)
}

func deletes(call string) bool { return strings.Contains(call, "request_delete_range") }

// A ticket that was put on another lease by a call that was not answered does not stay
// there when the lease ends that it is believed to belong to, and is found where it is
// when it is asked for again.
func TestUnansweredMove(t *testing.T) {
	for _, tc := range []struct {
		name         string
		holds, again bool
	}{
		{"of a waiter", false, false},
		{"of a waiter who asks again", false, true},
		{"of a holder", true, false},
	} {
		t.Run(tc.name, func(t *testing.T) {
			t.Parallel()
			r := newFixture(t, single(t))
			var lose atomic.Bool
			b, other := r.backend(nil, loseAnswers(&lose)), r.backend(nil)
			req := exclusive("k", 12*time.Second)
			req.Enqueue = true
			var move func() error
			if tc.holds {
				lease, err := b.Acquire(r.Ctx(), req)
				if err != nil {
					t.Fatal(err)
				}
				move = func() error {
					lease.TTL = time.Hour
					batch := []driver.Renewal{{Lease: lease}}
					b.Extend(r.Ctx(), batch)
					return batch[0].Err
				}
			} else {
				req.TTL = time.Hour
				first := exclusive("k", 20*time.Second)
				first.Owner = "first"
				lease, err := other.Acquire(r.Ctx(), first)
				if err != nil {
					t.Fatal(err)
				}
				wantHeld(t, b, req)
				if err := other.Release(r.Ctx(), lease); err != nil {
					t.Fatal(err)
				}
				move = func() error {
					_, err := b.Acquire(r.Ctx(), req)
					return err
				}
			}
			short := r.lease(r.keys("k")[0]) // which the ticket will be believed to belong to
			lose.Store(true)
			err := move()
			lose.Store(false)
			if err == nil || errors.Is(err, driver.ErrNotApplied) || errors.Is(err, driver.ErrLost) {
				t.Fatalf("%v, want an unknown outcome", err)
			}
			if r.lease(r.keys("k")[0]) == short {
				t.Fatal("it was not moved")
			}
			if !tc.again {
				if _, err := r.admin.Revoke(r.Ctx(), short); err != nil {
					t.Fatal(err)
				}
				r.Until("nothing is left", func() bool { return len(r.keys("k")) == 0 })
			}
			lease, err := b.Acquire(r.Ctx(), req) // as a waiter does that is told
			if err != nil {
				t.Fatal(err)
			}
			if err := b.Release(r.Ctx(), lease); err != nil {
				t.Error(err)
			}
			if left := r.keys("k"); len(left) != 0 {
				t.Errorf("left: %q", left)
			}
		})
	}
}

// A request that was not answered does not keep its owner at a name that is occupied.
func TestUnansweredAtOccupiedName(t *testing.T) {
	t.Parallel()
	r := newFixture(t, single(t))
	var lose atomic.Bool
	b := r.backend(nil, loseAnswers(&lose))
	req := exclusive("k", 20*time.Second)
	lease, err := b.Acquire(r.Ctx(), req)
	if err != nil {
		t.Fatal(err)
	}
	name := r.keys("k")[0]
	resp, err := r.admin.Get(r.Ctx(), name)
	if err != nil {
		t.Fatal(err)
	}
	if err := b.Release(r.Ctx(), lease); err != nil {
		t.Fatal(err)
	}
	others := strings.Replace(string(resp.Kvs[0].Value), " o ", " p ", 1)
	if _, err := r.admin.Put(r.Ctx(), name, others); err != nil {
		t.Fatal(err)
	}
	req.Enqueue = true
	lose.Store(true)
	if _, err := b.Acquire(r.Ctx(), req); err == nil || errors.Is(err, driver.ErrNotApplied) {
		t.Fatalf("%v, want an unknown outcome", err)
	}
	lose.Store(false)
	wantHeld(t, b, req)
	if n := len(r.keys("k")); n != 2 {
		t.Errorf("%d tickets, want 2", n)
	}
	if err := b.Release(r.Ctx(), driver.Lease{Key: "k", Owner: "o"}); err != nil {
		t.Error(err)
	}
	if left := r.keys("k"); len(left) != 1 || left[0] != name {
		t.Errorf("left: %q, want %q", left, name)
	}
}
