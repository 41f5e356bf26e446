package zklock_test

import (
	"errors"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestSaturatedChildCounter(t *testing.T) {
	r := onSharedServer(t)
	r.root = saturatedRoot
	backends := []*zklock.Backend{r.openWith(zklock.Options{}), r.openWith(zklock.Options{}), r.openWith(zklock.Options{})}
	client := func(i int) (*zklock.Backend, driver.Request) {
		return backends[i/2%len(backends)], request("k", fmt.Sprint("o", i))
	}
	const owners = 20
	r.Granted(client(0))
	for i := 1; i < owners; i++ {
		if held := r.Refused(client(i)); held.Position != i {
			t.Fatalf("waiter %d has position %d", i, held.Position)
		}
	}
	if names := strings.Join(r.children("k"), " "); strings.Count(names, "-2147483647") < 2 {
		t.Fatalf("the counter is not stuck: %s", names)
	}
	var last int64
	for i := range owners {
		b, req := client(i)
		lease := r.Granted(b, req)
		if lease.Token <= last {
			t.Errorf("token %d follows %d", lease.Token, last)
		}
		last = lease.Token
		for j := i + 1; j < min(i+4, owners); j++ {
			if held := r.Refused(client(j)); held.Holder != req.Owner {
				t.Errorf("waiter %d sees holder %q, want %q", j, held.Holder, req.Owner)
			}
		}
		r.Must(b.Release(r.Ctx(), lease))
	}
}

// holdMany acquires n locks concurrently, so that requests are batched.
func (r *fixture) holdMany(b driver.Backend, n int, prefix string) []driver.Renewal {
	const workers = 100
	batch := make([]driver.Renewal, n)
	var wg sync.WaitGroup
	for w := range workers {
		wg.Go(func() {
			for i := w; i < n; i += workers {
				batch[i].Lease, batch[i].Err = b.Acquire(r.Ctx(), request(fmt.Sprintf("%s%05d", prefix, i), strings.Repeat("o", 50)))
			}
		})
	}
	wg.Wait()
	r.succeeded(batch)
	return batch
}

func (r *fixture) succeeded(batch []driver.Renewal) {
	r.Helper()
	for i := range batch {
		r.Must(batch[i].Err)
	}
}

// The paths total over twice jute.maxbuffer. In one session, closing would write
// a transaction that the server cannot read when it restarts.
func TestCloseWithManyLocks(t *testing.T) {
	r := newFixture(t, servers.StartZooKeeper(t, longtest.Pick(nil, &servers.ZooKeeperConfig{Nodes: 3, Settings: []string{"tickTime=2000"}})))
	b, tap := r.open(longSession / 2) // expires in time if Close gives up on a stalled server
	prefix := longtest.Pick(strings.Repeat("/", 507), strings.Repeat("k", 37))
	batch := r.holdMany(b, longtest.Pick(1400, 20_000), prefix)
	b.Extend(r.Ctx(), batch) // also sets a watch on each node
	r.succeeded(batch)

	other := r.openWith(zklock.Options{})
	if list, err := other.List(r.Ctx(), "", "", 10); err != nil || len(list) != 10 {
		t.Fatalf("List returned %d keys, %v; want 10", len(list), err)
	}
	last := len(batch) - 1
	r.whileDisconnected(tap, func() {
		_, err := other.ForceRelease(r.Ctx(), batch[last].Lease.Key, 0)
		r.Must(err)
	})
	b.Extend(r.Ctx(), batch)
	r.succeeded(batch[:last])
	if !errors.Is(batch[last].Err, driver.ErrLost) {
		t.Errorf("renewal of the deleted lock = %v, want ErrLost", batch[last].Err)
	}
	r.Must(b.Release(r.Ctx(), batch[last-1].Lease))

	r.Must(b.Close())
	r.Until("the sessions' nodes are deleted", func() bool {
		out, err := r.nodes[0].Ask(r.Ctx(), "mntr")
		return err == nil && strings.Contains(out, "zk_ephemerals_count\t1\n") // other's clock node
	})
	for _, z := range r.nodes {
		z.Restart()
	}
	r.Acquire(r.Manage(other, nil), batch[0].Lease.Key, time.Minute)
}

func TestExpiryAffectsOneSession(t *testing.T) {
	r := onSharedServer(t)
	b, tap := r.open(longSession)
	first := r.Granted(b, request("k", "a"))
	primary := tap.session()
	var last driver.Lease
	for i := 0; tap.session() == primary; i++ {
		if i == 100 {
			t.Fatal("no second session was opened")
		}
		last = r.Granted(b, request(fmt.Sprint("k", i), strings.Repeat("o", 8000)))
	}
	waiter := request("k", strings.Repeat("w", 8100)) // too large for the first session
	r.Refused(b, waiter)
	r.expire(tap)
	batch := []driver.Renewal{{Lease: first}, {Lease: last}}
	b.Extend(r.Ctx(), batch)
	if batch[0].Err != nil || !errors.Is(batch[1].Err, driver.ErrLost) {
		t.Errorf("renewals = %v, %v; want nil, ErrLost", batch[0].Err, batch[1].Err)
	}
	r.Refused(b, waiter)
	r.Must(b.Release(r.Ctx(), first))
	r.Granted(b, waiter)
}
