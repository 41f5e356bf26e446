package consullock_test

import (
	"bytes"
	"context"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/consullock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// counter counts requests.
type counter struct{ n atomic.Int64 }

func (c *counter) dial(ctx context.Context, network, addr string) (net.Conn, error) {
	var d net.Dialer
	conn, err := d.DialContext(ctx, network, addr)
	return &counted{conn, c}, err
}

type counted struct {
	net.Conn
	counter *counter
}

func (c *counted) Write(p []byte) (int, error) {
	if bytes.HasPrefix(p, []byte("PUT /")) || bytes.HasPrefix(p, []byte("GET /")) {
		c.counter.n.Add(1)
	}
	return c.Conn.Write(p)
}

// A release ends the blocking query of the next waiter only.
func testNoHerd(t *testing.T, list []*servers.Consul) {
	const waiters, ttl = 16, time.Hour
	r := newFixture(t, list)
	var requests counter
	holder := r.open(nil)
	req := func(i int) driver.Request {
		return driver.Request{Key: "k", Owner: fmt.Sprint("o", i), TTL: ttl, Limit: 1, Enqueue: true, Manager: "m"}
	}
	lease := r.Granted(holder, req(-1))
	var backends [waiters]*consullock.Backend
	var events [waiters]atomic.Int64
	start := time.Now() // of the first blocking query
	for i := range backends {
		backends[i] = r.open(nil, func(c *consullock.Config, o *consullock.Options) { c.Dial, o.WaiterTTL = requests.dial, ttl })
		go func() { _ = backends[i].Listen(t.Context(), "m", func(driver.Event) { events[i].Add(1) }) }()
		r.Until("the subscription is up", func() bool { return events[i].Load() == 1 })
		r.Refused(backends[i], req(i))
	}
	requests.n.Store(0)
	for i, b := range backends {
		r.Must(holder.Release(r.Ctx(), lease))
		r.Until("the next waiter is woken", func() bool { return events[i].Load() == 2 })
		holder, lease = b, r.Granted(b, req(i))
	}
	// A read, a release, and at most a session watch and a cleanup. Idle queries repeat every 10s.
	if got, limit := requests.n.Load(), waiters*int64(5+time.Since(start)/(10*time.Second)); got > limit {
		t.Errorf("%d handovers took %d requests, want at most %d", waiters, got, limit)
	}
}
