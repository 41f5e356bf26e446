package redislock_test

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"net"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestNewQuorumWaitsForASlowNode(t *testing.T) {
	t.Parallel()
	q := startNodes(t, 3, nil)
	b := q.backend()
	q.proxies[2].Hold(servers.Down)
	result := make(chan error, 1)
	go func() {
		_, err := b.Acquire(t.Context(), request("k", "a", time.Minute))
		result <- err
	}()
	eventually(t, "the quarantine has begun", func() bool { return q.hasMarker(0) && q.hasMarker(1) })
	q.proxies[2].Resume()
	must(t, <-result)
}

// No call that is made while nodes are away keeps the quorum from granting when they return.
func TestNewQuorumGrantsWhenAllNodesRespond(t *testing.T) {
	t.Parallel()
	q := startNodes(t, 3, nil)
	for _, away := range [][]*servers.Proxy{q.proxies[2:], q.proxies[1:]} {
		for _, newProcess := range []bool{false, true} {
			q.prefix = newPrefix()
			for _, p := range away {
				p.Refuse()
			}
			b := q.backend()
			req := request("k", "a", time.Minute)
			_, acquireErr := b.Acquire(t.Context(), req)
			_, inspectErr := b.Inspect(t.Context(), "k")
			_, listErr := b.List(t.Context(), "", "", 10)
			for _, err := range []error{acquireErr, inspectErr, listErr} {
				if !errors.Is(err, driver.ErrNotApplied) {
					t.Fatalf("%d nodes away: %v, want ErrNotApplied", len(away), err)
				}
			}
			if err := b.Release(t.Context(), driver.Lease{Key: "k", Owner: "a"}); (err == nil) != (len(away) == 1) {
				t.Errorf("%d nodes away: the withdrawal: %v", len(away), err)
			}
			findings, err := b.Check(t.Context())
			must(t, err)
			expectFinding(t, findings, "quorum", driver.SeverityCritical, fmt.Sprint(3-len(away), " of 3 nodes"))
			for _, p := range away {
				p.Resume()
			}
			if newProcess {
				b = q.backend()
			}
			eventually(t, "the key is granted", func() bool {
				_, err := b.Acquire(t.Context(), req)
				if errors.Is(err, driver.ErrHeld) {
					t.Fatal(err)
				}
				return err == nil
			})
		}
	}
}

func TestNewQuorumGrantsWithoutANodeAfterTheQuarantine(t *testing.T) {
	t.Parallel()
	for name, fail := range map[string]func(*servers.Proxy){"down": (*servers.Proxy).Refuse, "hung": (*servers.Proxy).Blackhole} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const maxTTL = 5 * time.Second
			q := startNodes(t, 3, nil)
			fail(q.proxies[2])
			start := time.Now()
			takeFor(t, q.managerWith(nil, &redislock.QuorumOptions{MaxTTL: maxTTL}), "k", maxTTL)
			if took := time.Since(start); took < maxTTL {
				t.Errorf("granted after %v, during the quarantine", took)
			}
		})
	}
}

// A majority has lost a lock, and a new client cannot reach the node that has it.
func TestQuorumInDoubtKeepsAnEarlierHolder(t *testing.T) {
	t.Parallel()
	for name, thirdLosesData := range map[string]bool{"the node returns": false, "the holder renews, and the node returns empty": true} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			q := startNodes(t, 3, nil)
			holder := q.beside().backend()
			lease := mustAcquire(t, holder, request("k", "a", time.Minute))
			q.awaitGrants("k")
			q.servers[0].MustDo("FLUSHALL")
			q.servers[1].MustDo("FLUSHALL")
			q.proxies[2].Refuse()
			refused := func() {
				t.Helper()
				req := request("k", "b", time.Minute)
				req.Enqueue = true
				if _, err := q.backend().Acquire(t.Context(), req); !errors.Is(err, driver.ErrHeld) {
					t.Fatalf("%v, want ErrHeld", err)
				}
			}
			refused()
			if thirdLosesData {
				holder.Extend(t.Context(), []driver.Renewal{{Lease: lease}})
				q.servers[2].MustDo("FLUSHALL")
			}
			q.proxies[2].Resume()
			refused()
		})
	}
}

// cutConn breaks instead of sending a request of the setup, when a countdown reaches zero.
type cutConn struct {
	net.Conn
	countdown *atomic.Int64
}

func (c cutConn) Write(p []byte) (int, error) {
	if !bytes.Contains(p, []byte("{k}")) && c.countdown.Add(-1) == 0 {
		c.Close()
	}
	return c.Conn.Write(p)
}

func TestNewQuorumSurvivesACutAtEachRequest(t *testing.T) {
	t.Parallel()
	q := startNodes(t, 3, nil)
	for nth := int64(1); ; nth++ {
		var countdown atomic.Int64
		countdown.Store(nth)
		dial := func(ctx context.Context, network, addr string) (net.Conn, error) {
			conn, err := new(net.Dialer).DialContext(ctx, network, addr)
			return cutConn{conn, &countdown}, err
		}
		clients := q.clients()
		clients[2] = clientsOf(t, q.servers[2:], redis.Options{Dialer: dial, MaxRetries: -1})[0]
		q.prefix = newPrefix()
		b, err := redislock.NewQuorum(clients, q.options())
		must(t, err)
		t.Cleanup(func() { b.Close() })
		mustAcquire(t, b, request("k", "a", time.Minute))
		if marker := fmt.Sprint(q.servers[2].MustDo("GET", q.prefix+"!node")); marker[0] != '0' {
			t.Fatalf("after a cut at request %d, the node has the marker %q", nth, marker)
		}
		if countdown.Load() > 0 {
			return
		}
	}
}
