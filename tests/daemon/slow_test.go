package daemon_test

import (
	"context"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"
	"time"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

var patient = &remotelock.Options{Timeout: daemontest.Patience}

// startOnSlowableDisks starts three hosts with default settings, and returns the leader first.
func startOnSlowableDisks(t *testing.T) []*host {
	hosts := newHosts(t, 3)
	for _, h := range hosts {
		h.disk = new(servers.Disk)
	}
	startHosts(hosts)
	i := awaitLeaderAmong(t, hosts)
	hosts[0], hosts[i] = hosts[i], hosts[0]
	return hosts
}

func awaitLeaderAmong(t *testing.T, hosts []*host) (index int) {
	t.Helper()
	servers.Until(t, "one of the hosts leads", func() bool {
		index = slices.IndexFunc(hosts, func(h *host) bool { return h.metric("dlm_raft_is_leader") == 1 })
		return index >= 0
	})
	return index
}

func TestLeaderWithASlowDiskIsReplaced(t *testing.T) {
	t.Parallel()
	for name, delay := range map[string]time.Duration{"slow": 1700 * time.Millisecond, "stuck": servers.Forever} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			const ttl = 15 * time.Second
			hosts, f := startOnSlowableDisks(t), rig.Fixture{T: t}
			m := f.Manage(dial(t, nil, hosts[0].addr, hosts[1].addr, hosts[2].addr), nil)
			lock := f.Acquire(m, "k", ttl)
			start := time.Now()
			hosts[0].disk.SetSyncDelay(delay)
			awaitLeaderAmong(t, hosts[1:])
			f.Until("a renewal succeeds", func() bool { return lock.Extend(f.Ctx(), ttl) == nil })
			t.Logf("renewed %v after the fault", time.Since(start))
			f.Release(f.Acquire(m, "other", ttl))
			f.Release(lock)
		})
	}
}

func TestSlowFollowerCompletesAMajority(t *testing.T) {
	t.Parallel()
	hosts, f := startOnSlowableDisks(t), rig.Fixture{T: t}
	m := f.Manage(dial(t, patient, hosts[0].addr), nil)
	hosts[1].disk.SetSyncDelay(1700 * time.Millisecond)
	hosts[2].kill()
	f.Release(f.Acquire(m, "k", time.Minute))
}

func TestFollowerCatchesUpOverASlowLink(t *testing.T) {
	t.Parallel()
	const batches, keys = 160, 64 // 8 MB
	hosts := newHosts(t, 3)
	late, link := hosts[2], servers.StartProxy(t, hosts[2].peer)
	peers := "--peers=" + strings.Join([]string{hosts[0].peer, hosts[1].peer, link.Addr()}, ",")
	hosts[0].start(peers)
	hosts[1].start(peers)
	late.start(peers, "--peer-advertise", link.Addr()).ready()
	late.stop()

	b := dial(t, patient, hosts[0].ready().addr, hosts[1].ready().addr)
	for i := range batches {
		reqs := make([]driver.Request, keys)
		for j := range reqs {
			reqs[j] = driver.Request{Key: fmt.Sprintf("%0512d", i*keys+j), Owner: fmt.Sprintf("%0256d", j), TTL: time.Hour, Limit: 1}
		}
		servers.Until(t, "the keys are granted", func() bool { // the same owners may ask again after an election
			_, err := b.AcquireAll(t.Context(), reqs)
			return err == nil
		})
	}
	link.Throttle(servers.Up, 10e6)
	late.start(peers, "--peer-advertise", link.Addr())
	servers.Until(t, "the follower has all locks", func() bool { return late.metric("dlm_raft_locks") == batches*keys })
	late.ready()
}

// requestEach makes requests of distinct owners and parties, and returns how many were granted.
func requestEach(t *testing.T, n *node, owners int, prefix string, req driver.Request) (granted int) {
	t.Helper()
	api := dlmv1connect.NewDriverServiceClient(http.DefaultClient, "http://"+n.addr)
	for first := 0; first < owners; first += apiconv.MaxSteps {
		batch := new(dlmv1.BatchRequest)
		for i := first; i < min(first+apiconv.MaxSteps, owners); i++ {
			req.Owner, req.Party = prefix+strconv.Itoa(i), prefix+strconv.Itoa(i)
			batch.Steps = append(batch.Steps, &dlmv1.Step{Op: &dlmv1.Step_Acquire{Acquire: apiconv.EncodeRequest(req)}})
		}
		res, err := api.Batch(t.Context(), batch)
		must(t, err)
		for _, result := range res.Results {
			if granted += len(result.Leases); result.Error != nil && result.Error.Reason != dlmv1.Reason_REASON_HELD {
				t.Fatal(result.Error)
			}
		}
	}
	return granted
}

// leaveUnread makes calls whose responses are never read, and returns when each
// has begun or been refused. A small HTTP/2 window blocks all but short responses.
func leaveUnread(t *testing.T, n *node, http2 bool, calls int, procedure, body string) {
	transport := &http.Transport{
		Protocols: new(http.Protocols), HTTP2: &http.HTTP2Config{MaxReceiveBufferPerStream: 1024}, DisableCompression: true,
	}
	transport.Protocols.SetHTTP1(!http2)
	transport.Protocols.SetUnencryptedHTTP2(http2)
	var begun sync.WaitGroup
	var conn *http.ClientConn
	for i := range calls {
		if !http2 || i%100 == 0 {
			next, err := transport.NewClientConn(t.Context(), "http", n.addr)
			must(t, err)
			t.Cleanup(func() { next.Close() })
			conn = next
		}
		req, err := http.NewRequestWithContext(context.Background(), http.MethodPost, "http://"+n.addr+procedure, strings.NewReader(body))
		must(t, err)
		req.Header.Set("Content-Type", "application/json")
		send := conn.RoundTrip
		begun.Go(func() {
			if res, err := send(req); err == nil { // the node may abort it
				t.Cleanup(func() { res.Body.Close() })
			}
		})
	}
	begun.Wait()
}

func TestKeyWithManyReaders(t *testing.T) {
	t.Parallel()
	const readers, waiters = 50_000, 2000
	n, f := serve(t, "--liveness-window=1h").ready(), rig.Fixture{T: t}
	other := f.Acquire(f.Manage(dial(t, patient, n.addr), nil), "other", time.Minute)
	work := make(map[string]float64)
	for key, holders := range map[string]int{"cold": 1, "hot": readers} {
		req := driver.Request{Key: key, TTL: time.Hour, Limit: 1, Mode: driver.Shared}
		if granted := requestEach(t, n, holders, key+"-reader", req); granted != holders {
			t.Fatalf("%d of %d readers were granted", granted, holders)
		}
		req.Mode, req.Enqueue = driver.Exclusive, true
		before := n.metric("process_cpu_seconds_total")
		for range 2 { // enqueue, then poll
			if granted := requestEach(t, n, waiters, key+"-writer", req); granted != 0 {
				t.Fatalf("%d writers were granted beside readers", granted)
			}
		}
		work[key] = n.metric("process_cpu_seconds_total") - before
	}
	// Scanning the readers costs some fifty times as much. Package memtable counts exactly.
	if t.Logf("CPU seconds: %v", work); work["hot"] > 8*work["cold"] {
		t.Error("waiters cost more on the key with many readers")
	}

	// Each response takes about 30 MB to build.
	const unread, maxGrowth = 25, 250 << 20
	before := n.metric("go_memstats_sys_bytes")
	var floods sync.WaitGroup
	for _, http2 := range []bool{false, true} {
		floods.Go(func() { leaveUnread(t, n, http2, unread, dlmv1connect.LockServiceGetProcedure, `{"key":"hot"}`) })
	}
	floods.Wait()
	growth := n.metric("go_memstats_sys_bytes") - before
	if t.Logf("unread responses took %.0f MB", growth/1e6); growth > maxGrowth {
		t.Error("unread responses are not bounded in bytes")
	}
	must(t, other.Extend(f.Ctx(), time.Minute))
}

func TestUnreadListsCostNoLock(t *testing.T) {
	t.Parallel()
	n, f := serve(t).ready(), rig.Fixture{T: t}
	b := dial(t, patient, n.addr)
	lease, err := b.Acquire(t.Context(), driver.Request{Key: "k", Owner: "holder", TTL: time.Hour, Limit: 1})
	must(t, err)
	waiter := f.AcquireAsync(f.Manage(b, nil), "k", time.Minute)
	daemontest.AwaitWaiters(t, b, "k", 1)
	requestEach(t, n, 50, strings.Repeat("r", 60), driver.Request{Key: "listed", TTL: time.Hour, Limit: 1, Mode: driver.Shared})

	for _, calls := range []int{1100, 10} { // the rest take slots that were in brief use at first
		leaveUnread(t, n, true, calls, dlmv1connect.LockServiceListProcedure, "{}")
	}
	renewal := []driver.Renewal{{Lease: lease}}
	b.Extend(t.Context(), renewal) // a manager would retry until the responses time out
	must(t, errors.Join(renewal[0].Err, b.Release(t.Context(), lease)))
	f.Release(f.Await(waiter, "the waiter"))
}
