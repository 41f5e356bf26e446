package etcdlock_test

import (
	"context"
	"errors"
	"fmt"
	"regexp"
	"strings"
	"sync"
	"testing"
	"time"

	clientv3 "go.etcd.io/etcd/client/v3"

	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// Calls about different locks that meet share entries of the log.
func TestCallsShareEntries(t *testing.T) {
	ownVersions(t, func(t *testing.T, start func(testing.TB) []*servers.Etcd) {
		r := newFixture(t, start(t))
		b := r.backend(nil)
		const callers, rounds = 64, 10
		pair := func(key string) {
			lease, err := b.Acquire(r.Ctx(), exclusive(key, 20*time.Second))
			if err == nil {
				err = b.Release(r.Ctx(), lease)
			}
			if err != nil {
				t.Errorf("%s: %v", key, err)
			}
		}
		pair("warm")
		applied := func() float64 { return r.members[0].Metric("etcd_server_proposals_applied_total") }
		before := applied()
		var wg sync.WaitGroup
		for i := range callers {
			wg.Go(func() {
				for range rounds {
					pair(fmt.Sprint("k", i))
				}
			})
		}
		wg.Wait()
		const calls = 2 * callers * rounds
		entries := applied() - before
		t.Logf("%d calls took %.0f entries", calls, entries)
		if entries == 0 || entries > calls/2 {
			t.Errorf("%d calls took %.0f entries", calls, entries)
		}
	})
}

// A lease that has ended fails those who asked for it, and these take another.
func TestSharedWithEndedLease(t *testing.T) {
	versions(t, func(t *testing.T, start func(testing.TB) []*servers.Etcd) {
		r := newFixture(t, start(t))
		b := r.backend(nil)
		ttls := []time.Duration{20 * time.Second, 30 * time.Second}
		for round := range 5 {
			first := exclusive(fmt.Sprint("first", round), ttls[0])
			if _, err := b.Acquire(r.Ctx(), first); err != nil {
				t.Fatal(err)
			}
			if _, err := r.admin.Revoke(r.Ctx(), r.lease(r.keys(first.Key)[0])); err != nil {
				t.Fatal(err)
			}
			var wg sync.WaitGroup
			for i := range 40 {
				wg.Go(func() {
					lease, err := b.Acquire(r.Ctx(), exclusive(fmt.Sprint("k", i), ttls[i%2]))
					if err == nil {
						err = b.Release(r.Ctx(), lease)
					}
					if err != nil {
						t.Errorf("k%d: %v", i, err)
					}
				})
			}
			wg.Wait()
		}
	})
}

// A lock that the user has no right to does not spoil the others.
func TestSharedWithoutRights(t *testing.T) {
	ownVersions(t, func(t *testing.T, start func(testing.TB) []*servers.Etcd) {
		r := newFixture(t, start(t))
		r.enableAuth(clientv3.PermissionType(clientv3.PermReadWrite), r.prefix+"\x00", r.prefix+"a")
		b := r.backend(nil, login("app"))
		var wg sync.WaitGroup
		for i := range 40 {
			wg.Go(func() {
				for range 3 {
					lease, err := b.Acquire(r.Ctx(), exclusive(fmt.Sprint("a", i), 20*time.Second))
					if err == nil {
						err = b.Release(r.Ctx(), lease)
					}
					if err != nil {
						t.Errorf("a%d: %v", i, err)
					}
					_, err = b.Acquire(r.Ctx(), exclusive(fmt.Sprint("b", i), 20*time.Second))
					wantProblem(t, err, driver.ErrInvalid, etcdlock.ProblemPermission)
				}
			})
		}
		wg.Wait()
	})
}

// keysInFlight tracks a client's requests for the locks k0, k1 and so on.
type keysInFlight struct {
	mu    sync.Mutex
	calls []string
}

func (k *keysInFlight) record(ctx context.Context, call string, send func(context.Context) error) error {
	k.mu.Lock()
	i := len(k.calls)
	k.calls = append(k.calls, call)
	k.mu.Unlock()
	err := send(ctx)
	k.mu.Lock()
	defer k.mu.Unlock()
	k.calls[i] = ""
	return err
}

var numberedKey = regexp.MustCompile(`/k\d+`)

// count returns the number of locks with such an operation in flight.
func (k *keysInFlight) count(op string) int {
	k.mu.Lock()
	defer k.mu.Unlock()
	keys := map[string]bool{}
	for _, call := range k.calls {
		if strings.Contains(call, op) {
			for _, key := range numberedKey.FindAllString(call, -1) {
				keys[key] = true
			}
		}
	}
	return len(keys)
}

// Calls that share a request come back when their own contexts end, and can be
// withdrawn while it is still on its way.
func TestSharedIsGivenUp(t *testing.T) {
	versions(t, func(t *testing.T, start func(testing.TB) []*servers.Etcd) {
		r := newFixture(t, start(t))
		cut := rig.NewNetwork(t)
		var sent keysInFlight
		b := r.backend(cut, intercept(sent.record))
		warm, err := b.Acquire(r.Ctx(), exclusive("warm", time.Hour))
		if err != nil {
			t.Fatal(err)
		}
		p, err := cut.Proxy(r.members[0].Addr())
		if err != nil {
			t.Fatal(err)
		}
		for range 5 {
			p.Hold(servers.Up)
			const callers = 20
			var cancels []func() error
			for i := range callers {
				cancels = append(cancels, r.startAcquire(b, exclusive(fmt.Sprint("k", i), time.Hour)))
			}
			r.Until("the requests are in flight", func() bool { return sent.count("request_put") == callers })
			for i, cancel := range cancels {
				if err := cancel(); !errors.Is(err, context.Canceled) {
					t.Errorf("k%d: %v, want context.Canceled", i, err)
				}
			}
			r.Until("the requests are canceled", func() bool { return sent.count("request_put") == 0 })
			var wg sync.WaitGroup
			for i := range callers {
				wg.Go(func() {
					if err := b.Release(r.Ctx(), driver.Lease{Key: fmt.Sprint("k", i), Owner: "o"}); err != nil {
						t.Errorf("withdrawing k%d: %v", i, err)
					}
				})
			}
			r.Until("the withdrawals are on their way", func() bool { return sent.count("request_delete_range") == callers })
			p.Resume()
			wg.Wait()
		}
		for end := time.Now().Add(300 * time.Millisecond); time.Now().Before(end); time.Sleep(10 * time.Millisecond) {
			resp, err := r.admin.Get(r.Ctx(), r.prefix+"k", clientv3.WithPrefix(), clientv3.WithKeysOnly())
			if err != nil {
				t.Fatal(err)
			}
			if len(resp.Kvs) > 0 {
				t.Fatalf("came late: %v", resp.Kvs)
			}
		}
		if err := b.Release(r.Ctx(), warm); err != nil {
			t.Error(err)
		}
	})
}
