package remotelock

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/memlock"
)

func TestMain(m *testing.M) { drivertest.Main(m) }

var must = daemontest.Must

func open(t *testing.T, opts Options, endpoints ...string) *Backend {
	t.Helper()
	opts.Timeout = daemontest.Patience
	b, err := New(t.Context(), endpoints, &opts)
	must(t, err)
	t.Cleanup(func() { b.Close() })
	return b
}

var request = driver.Request{Key: "k", Owner: "o", TTL: time.Minute, Limit: 1}

// hookedStore calls a function before each acquisition.
type hookedStore struct {
	*memlock.Backend
	before func(context.Context) error
}

func (s hookedStore) Acquire(ctx context.Context, req driver.Request) (driver.Lease, error) {
	if err := s.before(ctx); err != nil {
		return driver.Lease{}, err
	}
	return s.Backend.Acquire(context.WithoutCancel(ctx), req)
}

func openHooked(t *testing.T, before func(context.Context) error) *Backend {
	return open(t, Options{}, daemontest.Start(t, server.Config{Backend: hookedStore{daemontest.Memory(t, 0), before}}).Addr)
}

func TestStoreRefusesTheDaemon(t *testing.T) {
	var refusing atomic.Bool
	b := openHooked(t, func(context.Context) error {
		if refusing.Load() {
			return &driver.RefusedError{Err: errors.New("wrong password")}
		}
		return nil
	})
	refusing.Store(true)
	if _, err := b.Acquire(t.Context(), request); !apiconv.Refused(err) || !strings.Contains(err.Error(), "refuses the daemon: wrong password") {
		t.Errorf("Acquire = %v, want the store's refusal", err)
	}
	refusing.Store(false)
	_, err := b.Acquire(t.Context(), request)
	must(t, err)
}

func TestWithdrawalDoesNotOvertakeItsAcquisition(t *testing.T) {
	ctx, abandon := context.WithCancel(t.Context())
	proceed := make(chan struct{})
	b := openHooked(t, func(context.Context) error {
		abandon()
		<-proceed
		return nil
	})
	if _, err := b.Acquire(ctx, request); !storeerr.InDoubt(err) {
		t.Errorf("abandoned Acquire: %v, want an unknown outcome", err)
	}
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	err := b.Release(ctx, driver.Lease{Key: "k", Owner: "o"})
	close(proceed)
	daemontest.WantError(t, err, driver.ErrNotApplied)
	must(t, b.Release(t.Context(), driver.Lease{Key: "k", Owner: "o"}))
	if info, err := b.Inspect(t.Context(), "k"); err != nil || len(info.Holders) != 0 {
		t.Errorf("left %+v, %v", info, err)
	}
}

func TestOnlyAttemptsWithoutEffectAreRepeated(t *testing.T) {
	for failure, want := range map[error]int64{io.EOF: 1, driver.ErrNotApplied: 2} {
		var attempts atomic.Int64
		_, err := openHooked(t, func(ctx context.Context) error {
			if deadline, _ := ctx.Deadline(); time.Until(deadline) > daemontest.Patience/4*3 {
				t.Error("the batch has no deadline on the node's clock")
			}
			attempts.Add(1)
			return failure
		}).Acquire(t.Context(), request)
		if attempts.Load() != want || storeerr.InDoubt(err) != storeerr.InDoubt(failure) {
			t.Errorf("%v: %d attempts and %v, want %d", failure, attempts.Load(), err, want)
		}
	}
}

func TestLargestBatchesFit(t *testing.T) {
	b := open(t, Options{}, daemontest.Start(t, server.Config{}).Addr)
	batch := make([]driver.Renewal, apiconv.MaxPage+1)
	var callers sync.WaitGroup
	for i := range batch {
		callers.Go(func() {
			req := request
			req.Key, req.Owner, req.Party = fmt.Sprintf("%0512d", i), fmt.Sprintf("%0256d", i), strings.Repeat("\xff", 64)
			req.Manager = req.Owner
			batch[i].Lease, _ = b.Acquire(t.Context(), req)
		})
	}
	callers.Wait()
	batch[0].Lease.Key = "\xff"
	b.Extend(t.Context(), batch)
	daemontest.WantError(t, batch[0].Err, driver.ErrInvalid, "UTF-8")
	for _, r := range batch[1:] {
		must(t, r.Err)
	}
	if infos, err := b.List(t.Context(), "", "", math.MaxInt); len(infos) != len(batch) {
		t.Errorf("listed %d keys, want %d: %v", len(infos), len(batch), err)
	}
}

// fakeNode returns fixed results for every batch.
type fakeNode struct {
	dlmv1connect.DriverServiceClient
	cluster string
	results []*dlmv1.StepResult
}

func (n fakeNode) Batch(context.Context, *dlmv1.BatchRequest) (*dlmv1.BatchResponse, error) {
	return &dlmv1.BatchResponse{ClusterId: n.cluster, Results: n.results}, nil
}

func TestMalformedResponseIsNoGrant(t *testing.T) {
	addr := daemontest.Start(t, server.Config{}).Addr
	for _, results := range [][]*dlmv1.StepResult{nil, {{}}, {{Leases: []*dlmv1.Lease{{Key: "other", Owner: "o", Token: 1}}}}} {
		b := open(t, Options{}, addr)
		b.nodes.node.steps = fakeNode{results: results}
		_, err := b.Acquire(t.Context(), request)
		batch := []driver.Renewal{{Lease: driver.Lease{Key: "k", Owner: "o", Token: 1, TTL: time.Second}}}
		if b.Extend(t.Context(), batch); !storeerr.InDoubt(err) || batch[0].Err == nil {
			t.Errorf("%v: Acquire %v, Extend %v", results, err, batch[0].Err)
		}
	}
}

func TestChoose(t *testing.T) {
	up := func(addr, cluster string, available, leader bool) probe {
		return probe{addr: addr, node: &node{addr: addr, info: &dlmv1.InfoResponse{ClusterId: cluster, Available: available, Leader: leader}}}
	}
	probes := []probe{{addr: "dead", err: io.EOF}, up("isolated", "c", false, false), up("follower", "c", true, false), up("leader", "c", true, true)}
	for avoid, want := range map[string]string{"": "leader", "leader": "follower"} {
		if n, err := choose(probes, avoid); err != nil || n.addr != want {
			t.Errorf("avoiding %q: chose %+v, %v", avoid, n, err)
		}
	}
	_, err := choose(append(probes[:3], up("stranger", "d", true, true)), "")
	daemontest.WantError(t, err, driver.ErrInvalid, "isolated and stranger belong to different clusters")
}

func TestCanceledSearchFindsNothing(t *testing.T) {
	b := open(t, Options{}, daemontest.Start(t, server.Config{}).Addr)
	ctx, cancel := context.WithCancel(t.Context())
	cancel()
	for _, find := range []finder{b.nodes.findSuccessor, b.nodes.findLeader} {
		if n, _ := find(ctx, b.nodes.node); n != nil {
			t.Errorf("found %s", n.addr)
		}
	}
}

func TestURL(t *testing.T) {
	for _, c := range [][2]string{
		{"dlm://a,b:1,[::1]/", "dlm at a:7420,b:1,[::1]:7420 <nil>"},
		{"dlms://_dlm._tcp.locks.test?timeout=1s", "dlm at _dlm._tcp.locks.test <nil>"},
		{"dlm://", "a host is missing"},
		{"dlm://_dlm._tcp.locks.test:1", "SRV name"},
		{"dlm://a/dlm/?timeout=1s", "dlm at a:7420 <nil>"},
		{"dlm://a/dlm,b/dlm", "write the path once"},
		{"dlm://:1/cret@a", "an @ after the host"},
		{"dlm://user@a", "no user names"},
		{"dlm://a?ca=x", "dlms://"},
		{"dlm://a?token=a%0Ab", "printable ASCII"},
		{"dlm://a?timeout=1ms", "between 100ms and 1m"},
	} {
		daemontest.WantText(t, fmt.Sprint(dlmurl.Parse(c[0], func(string) (string, bool) { return "", false })), c[1])
	}
}
