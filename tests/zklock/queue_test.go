package zklock_test

import (
	"context"
	"fmt"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/rig"
)

func TestLeftoverParentIsUsedAgain(t *testing.T) {
	r := onSharedServer(t)
	b, _ := r.open(longSession)
	r.Granted(b, request("warm", "a"))
	acl := zk.WorldACL(zk.PermAll)
	if _, err := r.conn.Create(r.root+"/k", []byte("old"), 0, acl); err != nil {
		r.Fatal(err)
	}
	req := request("k", "a")
	req.Enqueue = false
	lease := r.Granted(b, req)
	if err := b.Release(r.Ctx(), lease); err != nil {
		r.Error(err)
	}
	if ok, _, err := r.conn.Exists(r.root + "/k"); ok || err != nil {
		r.Errorf("the parent is left behind (%v)", err)
	}
}

func TestPermitsAreHandedOnAtOnce(t *testing.T) {
	r := onSharedServer(t)
	const limit, waiters = 3, 12
	managers := make([]*dlm.Manager, 3)
	for i := range managers {
		managers[i], _ = r.manage(longSession, nil)
	}
	opts := &dlm.AcquireOptions{Limit: limit}
	var wg sync.WaitGroup
	began := time.Now()
	for i := range waiters {
		wg.Go(func() {
			l, err := managers[i%3].Acquire(context.Background(), "k", time.Minute, opts)
			if err != nil {
				r.Error(err)
				return
			}
			if err := l.Release(context.Background()); err != nil {
				r.Error(err)
			}
		})
	}
	wg.Wait()
	r.Logf("%d waiters for %d permits: %v", waiters, limit, time.Since(began))
	if n := len(r.children("k")); n != 0 {
		r.Errorf("%d nodes are left", n)
	}
}

func TestManyBackendsOnOneKey(t *testing.T) {
	r := onSharedServer(t)
	var wg sync.WaitGroup
	var mu sync.Mutex
	inside, last := 0, int64(0)
	for range longtest.Pick(3, 8) {
		m, _ := r.manage(longSession, nil)
		wg.Go(func() {
			for range longtest.Pick(3, 10) {
				l, err := m.Acquire(context.Background(), "k", time.Minute, nil)
				if err != nil {
					r.Error(err)
					return
				}
				mu.Lock()
				if inside++; inside != 1 || l.Token <= last {
					r.Errorf("%d are inside; token %d follows %d", inside, l.Token, last)
				}
				last = l.Token
				inside--
				mu.Unlock()
				if err := l.Release(context.Background()); err != nil {
					r.Error(err)
				}
			}
		})
	}
	wg.Wait()
}

func TestReadersAndWriterByWatches(t *testing.T) {
	r := onSharedServer(t)
	m, _ := r.manage(longSession, nil)
	b, _ := r.open(longSession)
	lease := r.Granted(b, request("k", "w"))
	var wg sync.WaitGroup
	for range 5 {
		wg.Go(func() {
			l, err := m.Acquire(context.Background(), "k", time.Minute, &dlm.AcquireOptions{Shared: true})
			if err != nil {
				r.Error(err)
				return
			}
			if err := l.Release(context.Background()); err != nil {
				r.Error(err)
			}
		})
	}
	r.Until("the readers wait", func() bool { return len(r.children("k")) == 6 })
	if err := b.Release(r.Ctx(), lease); err != nil {
		r.Error(err)
	}
	wg.Wait()
}

// TestWaiterInTheMiddleGoes lets the one before a waiter go, in all ways, while the key
// is held: the end of whom one waits for is not always a release.
func TestWaiterInTheMiddleGoes(t *testing.T) {
	r := onSharedServer(t)
	for _, own := range []bool{true, false} { // the three share a backend, or none do
		for _, way := range []string{"leaves", "is deleted by hand", "expires"} {
			if own && way == "expires" {
				continue
			}
			key := strings.ReplaceAll(fmt.Sprint(way, own), " ", "_")
			a, _ := r.open(longSession)
			b, tap := a, (*tap)(nil)
			c := a
			if !own {
				b, tap = r.open(longSession)
				c, _ = r.open(longSession)
			}
			lease := r.Granted(a, request(key, "a"))
			r.Refused(b, request(key, "b"))
			woken := make(chan struct{}, 100)
			req := request(key, "c")
			req.Manager = "c"
			ctx, cancel := context.WithCancel(context.Background())
			listening, up := make(chan error, 1), make(chan struct{})
			subscribed := sync.OnceFunc(func() { close(up) })
			go func() {
				listening <- c.Listen(ctx, "c", func(e driver.Event) {
					subscribed()
					if e.Kind == driver.EventWake {
						woken <- struct{}{}
					}
				})
			}()
			<-up
			if held := r.Refused(c, req); held.Position != 2 {
				r.Errorf("%s: place %d, want 2", key, held.Position)
			}
			var middle string
			for _, name := range r.children(key) {
				if strings.Contains(name, "-b-") {
					middle = name
				}
			}
			switch way {
			case "leaves":
				r.Must(b.Release(r.Ctx(), driver.Lease{Key: key, Owner: "b"}))
			case "is deleted by hand":
				r.Must(r.conn.Delete(r.root+"/"+key+"/"+middle, -1))
			case "expires":
				r.expire(tap)
			}
			select {
			case <-woken:
			case <-time.After(rig.Timeout):
				r.Fatalf("%s: the waiter behind is not told", key)
			}
			if held := r.Refused(c, req); held.Position != 1 || held.Holder != "a" || held.Token != lease.Token {
				r.Errorf("%s: %+v, want place 1 behind the holder", key, held)
			}
			r.Must(a.Release(r.Ctx(), lease))
			select {
			case <-woken:
			case <-time.After(rig.Timeout):
				r.Fatalf("%s: the waiter is not told of the release", key)
			}
			next := r.Granted(c, req)
			if next.Token <= lease.Token {
				r.Errorf("%s: token %d follows %d", key, next.Token, lease.Token)
			}
			if err := c.Release(r.Ctx(), next); err != nil {
				r.Error(err)
			}
			cancel()
			<-listening
		}
	}
}

// TestGoneTicketIsNotGranted deletes a ticket by hand while another one waits behind
// it. What stood before both goes, and all of that is known, but the ticket is not
// there.
func TestGoneTicketIsNotGranted(t *testing.T) {
	r := onSharedServer(t)
	ours, _ := r.open(longSession)
	holding, _ := r.open(longSession)
	behind, _ := r.open(longSession)
	for i, holder := range []*zklock.Backend{ours, holding} {
		key := fmt.Sprint("k", i)
		lease := r.Granted(holder, request(key, "a"))
		r.Refused(ours, request(key, "b"))
		r.Refused(behind, request(key, "c"))
		for _, name := range r.children(key) {
			if strings.Contains(name, "-b-") {
				r.Must(r.conn.Delete(r.root+"/"+key+"/"+name, -1))
			}
		}
		r.Must(holder.Release(r.Ctx(), lease))
		next := r.Granted(behind, request(key, "c"))
		if held := r.Refused(ours, request(key, "b")); held.Holder != "c" || held.Position != 1 {
			r.Errorf("%s: %+v, want place 1 behind c", key, held)
		}
		if err := behind.Release(r.Ctx(), next); err != nil {
			r.Error(err)
		}
		r.Until("b has it", func() bool {
			_, err := ours.Acquire(r.Ctx(), request(key, "b"))
			return err == nil
		})
	}
}
