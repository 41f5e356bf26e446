package consullock

import (
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/tickets"
)

// seed stores the ticket of another process.
func seed(f *fake, key, owner string, limit int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.index++
	name, marker := defaultPrefix+key+"/"+waitSection+owner, defaultPrefix+key+"/"+markerName
	f.keys[marker] = &api.KVPair{Key: marker, ModifyIndex: f.index}
	f.keys[name] = &api.KVPair{
		Key: name, CreateIndex: f.index, ModifyIndex: f.index, Session: "other",
		Flags: flagsOf(tickets.Kind{Limit: limit}), Value: value{owner: owner}.encode(),
	}
}

// seedQueue adds the owners o0, o1 and so on to the key "k".
func seedQueue(f *fake, n, limit int) {
	for i := range n {
		seed(f, "k", fmt.Sprint("o", i), limit)
	}
}

// cost returns the number and the size of the responses that work needs.
func (f *fake) cost(work func()) (requests, size int) {
	synctest.Wait()
	f.mu.Lock()
	f.requests, f.bytes = 0, 0
	f.mu.Unlock()
	work()
	synctest.Wait()
	f.mu.Lock()
	defer f.mu.Unlock()
	return f.requests, f.bytes
}

// wantFlat compares a cost at two sizes of a queue.
func wantFlat(t *testing.T, prepare func(t *testing.T, f *fake, b *Backend, n int) (work func())) {
	t.Helper()
	var sizes []int
	for _, n := range []int{100, 1000} {
		synctest.Test(t, func(t *testing.T) {
			f, b := newFake(t)
			_, size := f.cost(prepare(t, f, b, n))
			sizes = append(sizes, size)
		})
	}
	if sizes[1] > sizes[0]*5/4 {
		t.Errorf("responses have %d bytes with 100 tickets and %d with 1,000", sizes[0], sizes[1])
	}
}

func TestWaiterCostIsFlat(t *testing.T) {
	t.Parallel()
	wantFlat(t, func(t *testing.T, f *fake, b *Backend, n int) func() {
		hold(t, b, "k", "a", shortTTL)
		enqueue(t, b, waiting("first", 1))
		seedQueue(f, n, 1)
		enqueue(t, b, waiting("first", 1)) // reads the queue
		return func() {
			for range 2 {
				if held := enqueue(t, b, waiting("last", 1)); held.Position != n+2 {
					t.Errorf("position %d, want %d", held.Position, n+2)
				}
			}
			enqueue(t, b, driver.Request{Key: "k", Owner: "try", TTL: shortTTL, Limit: 1})
			withdraw(t, b, "a")
			hold(t, b, "k", "first", shortTTL)
			withdraw(t, b, "last")
		}
	})
}

func takePermit(t *testing.T, b *Backend, req driver.Request) driver.Lease {
	t.Helper()
	lease, err := b.Acquire(t.Context(), req)
	if err != nil {
		t.Fatal(err)
	}
	return lease
}

func TestPermitCostIsFlat(t *testing.T) {
	t.Parallel()
	wantFlat(t, func(t *testing.T, f *fake, b *Backend, n int) func() {
		seedQueue(f, n, n+2)
		takePermit(t, b, waiting("a", n+2))
		return func() {
			req := waiting("b", n+2)
			for _, req.Enqueue = range []bool{true, false, true} {
				if err := extend(t, b, takePermit(t, b, req), shortTTL); err != nil {
					t.Error(err)
				}
				withdraw(t, b, "b")
			}
		}
	})
}

// The kept snapshot has room, but another process has taken the last permit.
func TestOldSnapshotGrantsNoPermit(t *testing.T) {
	t.Parallel()
	const limit = longQueue + 2
	req := waiting("b", limit)
	for _, req.Enqueue = range []bool{true, false} {
		synctest.Test(t, func(t *testing.T) {
			f, b := newFake(t)
			seedQueue(f, longQueue, limit)
			takePermit(t, b, waiting("a", limit))
			seed(f, "k", "last", limit)
			enqueue(t, b, req)
		})
	}
}

func TestLaterPagesReuseNames(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		f, b := newFake(t)
		for i := range 1001 {
			seed(f, fmt.Sprintf("k%04d", i), "o", 1)
		}
		page := func(after, want string) {
			if got, err := b.List(t.Context(), "k", after, 1); err != nil || len(got) != 1 || got[0].Key != want {
				t.Fatalf("List after %q = %+v, %v, want %q", after, got, err, want)
			}
		}
		page("", "k0000")
		if requests, size := f.cost(func() { page("k0000", "k0001") }); requests != 1 || size > 1000 {
			t.Errorf("the second page took %d requests and %d bytes", requests, size)
		}
		seed(f, "k", "o", 1)
		page("", "k")
		seed(f, "k0", "o", 1)
		time.Sleep(5*time.Second + 1) // the documented limit
		page("k", "k0")
	})
}

func TestForcedReleaseIsBatched(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const holders, waiters = 200, 5
		f, b := newFake(t)
		seedQueue(f, holders+waiters, holders)
		// One holder moves to another session between the read and the deletion.
		moved := make(chan struct{})
		f.next(&fault{what: "delete dlm/k/wait/o7", hold: moved})
		time.AfterFunc(time.Second, func() {
			f.mu.Lock()
			defer f.mu.Unlock()
			f.keys["dlm/k/wait/o7"].ModifyIndex++
			close(moved)
		})
		requests, _ := f.cost(func() {
			if removed, err := b.ForceRelease(t.Context(), "k", 0); err != nil || len(removed) != holders {
				t.Errorf("ForceRelease removed %d, %v, want %d", len(removed), err, holders)
			}
		})
		if left := len(f.tickets(t, "k")); requests > holders/10 || left != waiters {
			t.Errorf("%d requests left %d tickets, want at most %d and %d", requests, left, holders/10, waiters)
		}
	})
}
