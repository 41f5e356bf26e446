package redislock_test

import (
	"errors"
	"fmt"
	"strconv"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/servers"
)

// commandsOf counts the commands that f makes the server run, also inside scripts. It leaves
// out EVAL and INFO, with which a client checks the server's topology once a minute.
func commandsOf(s *servers.Redis, f func()) (n int64) {
	before := s.Commands()
	f()
	for name, calls := range s.Commands() {
		if name != "eval" && name != "info" {
			n += calls - before[name]
		}
	}
	return n
}

// join adds holders or waiters to a key.
func join(t *testing.T, b driver.Backend, req driver.Request, from, to int) {
	t.Helper()
	for i := from; i < to; i++ {
		req.Owner, req.Enqueue = strconv.Itoa(i), true
		if _, err := b.Acquire(t.Context(), req); err != nil && !errors.Is(err, driver.ErrHeld) {
			t.Fatal(err)
		}
	}
}

func TestCallsStayFlat(t *testing.T) {
	t.Parallel()
	r := newRig(t, nil)
	b := r.backend(redislock.Options{LivenessWindow: time.Hour})
	// cost measures a new waiter, a refresh, a renewal, a multi-key request and a handover.
	cost := func(permits, waiters int) int64 {
		req := driver.Request{Key: fmt.Sprint(permits, waiters), Owner: "first", TTL: time.Hour, Limit: permits}
		lease, size := mustAcquire(t, b, req), permits+waiters
		join(t, b, req, 1, size)
		return commandsOf(r.s, func() {
			join(t, b, req, size-1, size+1)
			must(t, renew(t.Context(), b, lease))
			if _, err := b.AcquireAll(t.Context(), []driver.Request{request(req.Key, "a", time.Hour), request("free", "b", time.Hour)}); err == nil {
				t.Error("a held key was granted")
			}
			must(t, b.Release(t.Context(), lease))
		})
	}
	cost(1, 1) // loads the scripts
	n := longtest.Pick(10, 300)
	for _, costs := range [][2]int64{{cost(1, n), cost(1, 10*n)}, {cost(n, n), cost(10*n, 10*n)}} {
		if costs[1] > costs[0]+costs[0]/10 {
			t.Errorf("%d commands at ten times the size, up from %d", costs[1], costs[0])
		}
	}
}

// The waiters of a dead process do not slow down those that poll behind them.
func TestPollingSkipsExpiredTickets(t *testing.T) {
	t.Parallel()
	const waiters = 50
	const expire = `
for _, owner in ipairs(redis.call('ZRANGE', KEYS[2], 0, -1)) do
  local ticket = {cmsgpack.unpack(redis.call('HGET', KEYS[1], 's' .. owner))}
  local expiry = #ticket == 4 and 1 or 2
  ticket[expiry] = redis.call('TIME')[1] * 1000000
  redis.call('HSET', KEYS[1], 's' .. owner, cmsgpack.pack(unpack(ticket)))
end
return 1`
	onBothBackends(t, nil, func(t *testing.T, nodes []*servers.Redis) {
		clients, req := clientsOf(t, nodes, redis.Options{}), request("k", "", time.Minute)
		holder, dead, live := openBackend(t, clients), openBackend(t, clients), openBackend(t, clients)
		join(t, holder, req, 0, 1)
		holder.Close() // waits until all nodes have the grant
		join(t, dead, req, 1, waiters)
		dead.Close()
		warmUp(t, live)
		nodes[0].MustDo("EVAL", expire, "2", "dlm:{k}", "dlm:{k}:q")
		n := commandsOf(nodes[0], func() {
			join(t, live, req, waiters, waiters+1)
			live.Close()
		})
		if n >= 2*waiters {
			t.Errorf("%d commands behind %d expired tickets", n, waiters)
		}
	})
}

func TestLaterPagesDoNotScan(t *testing.T) {
	t.Parallel()
	const queuedRecords = `
for i = 1, 600 do redis.call('HSET', 'dlm:{z' .. i .. '}', 'h', cmsgpack.pack(1, 0, 1, 1), 'q', 1) end
return 1`
	onBothBackends(t, nil, func(t *testing.T, nodes []*servers.Redis) {
		b, keys := openBackend(t, clientsOf(t, nodes, redis.Options{})), []string{"", "a", "b", "c"}
		for _, s := range nodes {
			s.MustDo("EVAL", queuedRecords, "0")
		}
		for _, key := range keys[1:] {
			mustAcquire(t, b, request(key, key, time.Minute))
		}
		for i, want := range keys[1:] {
			if page, err := b.List(t.Context(), "", keys[i], 1); err != nil || len(page) != 1 || page[0].Key != want {
				t.Fatalf("%+v, %v; want %q", page, err, want)
			}
		}
		if n := nodes[0].Commands()["scan"]; n > 1 {
			t.Errorf("%d scans for three pages", n)
		}
	})
}
