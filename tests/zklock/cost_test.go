package zklock_test

import (
	"fmt"
	"math"
	"net"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
)

// countingConn counts the bytes received from the server.
type countingConn struct {
	net.Conn
	received *atomic.Int64
}

func (c countingConn) Read(p []byte) (int, error) {
	n, err := c.Conn.Read(p)
	c.received.Add(int64(n))
	return n, err
}

// openCounting returns a backend, and a function that returns the bytes it
// receives during f. That takes the least of several runs, to exclude heartbeats.
func (r *fixture) openCounting() (*zklock.Backend, func(f func()) int64) {
	var received atomic.Int64
	b := r.openWith(zklock.Options{Dial: func(network, addr string, _ time.Duration) (net.Conn, error) {
		conn, err := new(net.Dialer).DialContext(r.Context(), network, addr)
		return countingConn{conn, &received}, err
	}})
	return b, func(f func()) int64 {
		least := int64(math.MaxInt64)
		for range 3 {
			before := received.Load()
			f()
			least = min(least, received.Load()-before)
		}
		return least
	}
}

// maxCallBytes allows for a few responses with a stat each. Listing 300 nodes
// takes more than 10,000 bytes.
const maxCallBytes = 1000

func TestWaiterCostIsFlat(t *testing.T) {
	r := onSharedServer(t)
	b, cost := r.openCounting()
	woken := make(chan string, 16)
	go func() {
		_ = b.Listen(t.Context(), "m", func(e driver.Event) { woken <- e.Lease.Owner })
	}()
	<-woken // EventUp
	head, tail := 0, 0
	waiter := func(i int) driver.Request {
		req := request("k", fmt.Sprint("o", i))
		req.Manager = "m"
		return req
	}
	lease := r.Granted(b, waiter(head))
	join := func() {
		tail++
		r.Refused(b, waiter(tail))
	}
	for range longtest.Pick(300, 3000) {
		join()
	}
	for name, call := range map[string]func(){
		"join": join,
		"poll": func() { r.Refused(b, waiter(tail)) },
		"try":  func() { r.Refused(b, driver.Request{Key: "k", Owner: "try", TTL: time.Minute, Limit: 1}) },
		"handover": func() {
			r.Must(b.Release(r.Ctx(), lease))
			head++
			if owner := <-woken; owner != waiter(head).Owner {
				t.Fatalf("woke %q, want waiter %d", owner, head)
			}
			lease = r.Granted(b, waiter(head))
		},
	} {
		if n := cost(call); n > maxCallBytes {
			t.Errorf("%s received %d bytes with %d waiters", name, n, tail-head)
		}
	}
}

func TestPermitCostIsFlat(t *testing.T) {
	r := onSharedServer(t)
	b, cost := r.openCounting()
	held := make([]driver.Renewal, longtest.Pick(300, 3000))
	req := request("k", "")
	req.Limit = len(held) + 1
	for i := range held {
		req.Owner = fmt.Sprint("o", i)
		held[i].Lease = r.Granted(b, req)
	}
	b.Extend(r.Ctx(), held) // sets the watches, which would otherwise be counted
	r.succeeded(held)
	req.Owner = "last"
	for _, req.Enqueue = range []bool{false, true} {
		if n := cost(func() { r.Must(b.Release(r.Ctx(), r.Granted(b, req))) }); n > maxCallBytes {
			t.Errorf("Enqueue %v: received %d bytes beside %d permits", req.Enqueue, n, len(held))
		}
	}
}

func TestPagingCostIsLinear(t *testing.T) {
	r := onSharedServer(t)
	const keys, pageSize = 256, 64
	holder := r.openWith(zklock.Options{})
	held := r.holdMany(holder, keys, strings.Repeat("k", 400))
	b, cost := r.openCounting()
	page := func(after string, limit int) []driver.KeyInfo {
		infos, err := b.List(r.Ctx(), "", after, limit)
		r.Must(err)
		if len(infos) != min(limit, keys) {
			t.Fatalf("List returned %d keys with limit %d", len(infos), limit)
		}
		return infos
	}
	whole := cost(func() { page("", 1000) })
	paged := cost(func() {
		for after := ""; after != held[keys-1].Lease.Key; {
			after = page(after, pageSize)[pageSize-1].Key
		}
	})
	one := cost(func() { page("", 1) })
	if paged > whole*5/4 || one > whole {
		t.Errorf("received %d bytes for all keys at once, %d in pages and %d for one key", whole, paged, one)
	}

	// The number of keys stays the same.
	r.Must(holder.Release(r.Ctx(), held[0].Lease))
	r.Granted(holder, request("added", "o"))
	if got := page("", 1)[0].Key; got != "added" {
		t.Errorf("the first key is %q, want the one added since the last page", got)
	}
}
