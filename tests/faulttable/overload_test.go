package faulttable

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/redis/go-redis/v9"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"golang.org/x/sync/errgroup"
	"google.golang.org/grpc"
	"google.golang.org/grpc/status"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/servers"
)

// TestOverloads is not part of the table, because its thousands of goroutines would starve
// the rows under the race detector.
func TestOverloads(t *testing.T) {
	for name, run := range overloads {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			run(t)
		})
	}
}

// overloads are cases with many locks or callers, for one store each.
var overloads = map[string]func(*testing.T){
	"redis-stalls-at-half-load":  redisStallsAtHalfLoad,
	"redis-lists":                func(t *testing.T) { listsCostNoLock(t, startQueuedRedis) },
	"etcd-lists":                 func(t *testing.T) { listsCostNoLock(t, startQueuedEtcd) },
	"etcd-5000-callers":          etcdWithManyCallers,
	"etcd-repeated-acquisitions": etcdWithRepeatedAcquisitions,
	"etcd-reads":                 etcdWithManyReads,
	"etcd-multi-locks":           etcdWithManyMultiLocks,
	"redis-slows-down":           redisSlowsDown,
}

// holdMany takes n locks. The function that it returns waits until they have outlived their TTL.
func holdMany(t *testing.T, m *dlm.Manager, prefix string, n int, ttl time.Duration) (kept func()) {
	t.Helper()
	locks := make([]*dlm.Lock, n)
	var taking errgroup.Group
	for i := range locks {
		taking.Go(func() (err error) {
			locks[i], err = m.TryLock(t.Context(), fmt.Sprint(prefix, i), ttl)
			return err
		})
	}
	if err := taking.Wait(); err != nil {
		t.Fatal(err)
	}
	outlived := time.Now().Add(ttl)
	return func() {
		t.Helper()
		time.Sleep(time.Until(outlived))
		var lost []error
		for _, l := range locks {
			if err := l.Err(); err != nil {
				lost = append(lost, err)
			}
		}
		if len(lost) > 0 {
			t.Errorf("%d of %d locks were lost, such as: %v", len(lost), n, lost[0])
		}
	}
}

// redisStallsAtHalfLoad limits the server by the proxy's rate. Like a server's socket, the
// proxy still delivers the requests of a client that has given up.
func redisStallsAtHalfLoad(t *testing.T) {
	const (
		managers, locksEach = 10, 100
		ttl                 = 45 * time.Second
		interval            = ttl / 3
		renewalBits         = 8 * 150
		load                = managers * locksEach * renewalBits / int(interval/time.Second)
	)
	var p *servers.Proxy
	var firstRenewal time.Time
	checks := whileStarting(func() (checks []func()) {
		p = servers.StartProxy(t, servers.StartRedis(t, nil).Addr())
		l, err := openManager(t, openURL("redis://"+p.Addr()), nil).TryLock(t.Context(), "first", ttl)
		if err == nil {
			err = l.Extend(t.Context(), ttl) // so that the server has the script
		}
		if err != nil {
			t.Fatal(err)
		}
		firstRenewal = time.Now().Add(interval)
		for i := range managers {
			m := openManager(t, openURL("redis://"+p.Addr()), nil)
			checks = append(checks, holdMany(t, m, fmt.Sprint(i, "."), locksEach, ttl))
		}
		return checks
	})
	p.Throttle(servers.Up, 2*load)
	defer p.Throttle(servers.Up, 0)
	time.Sleep(time.Until(firstRenewal) - time.Second)
	p.Blackhole()
	time.Sleep(10 * time.Second)
	p.Resume()
	for _, kept := range checks {
		kept()
	}
}

// redisSlowsDown delays all responses before the first renewal, which then has time for three
// round trips. The login of a client with go-redis's defaults takes as many.
func redisSlowsDown(t *testing.T) {
	for _, topology := range servers.RedisTopologies {
		for client, own := range map[string]bool{"url": false, "own-client": true} {
			for _, callers := range []int{0, 600} {
				t.Run(fmt.Sprint(topology, "/", client, "/", callers, "-callers"), func(t *testing.T) {
					t.Parallel()
					r := whileStarting(func() *route { return slowRedis(topology, own)(t)(t) })
					keepsLocksAfterSlowdown(t, r, callers)
				})
			}
		}
	}
}

func keepsLocksAfterSlowdown(t *testing.T, r *route, callers int) {
	const ttl, delay = 10 * time.Second, 2 * time.Second
	m := openManager(t, r.open, nil)
	var checks []func()
	for i := range 20 { // one at a time, so that the client has few connections
		checks = append(checks, holdMany(t, m, fmt.Sprint("held.", i, "."), 1, ttl))
	}
	r.eachProxy(func(p *servers.Proxy) { p.Delay(servers.Down, delay) })
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer r.restore()
	defer stop()
	for i := range callers {
		running.Go(func() {
			for ctx.Err() == nil {
				lockAndRelease(ctx, m, "", i)
			}
		})
	}
	time.Sleep(3 * ttl)
	for _, kept := range checks {
		kept()
	}
}

// queue is a server that serves one request at a time, even if its caller has gone.
type queue struct {
	on atomic.Bool

	mu             sync.Mutex
	busyUntil      time.Time
	inFlight, peak int
}

func (q *queue) serve(ctx context.Context, cost time.Duration) error {
	if !q.on.Load() {
		return nil
	}
	q.mu.Lock()
	wait := max(time.Until(q.busyUntil), 0) + cost
	q.busyUntil = time.Now().Add(wait)
	q.inFlight++
	q.peak = max(q.peak, q.inFlight)
	q.mu.Unlock()
	time.AfterFunc(wait, func() {
		q.mu.Lock()
		defer q.mu.Unlock()
		q.inFlight--
	})
	select {
	case <-time.After(wait):
		return nil
	case <-ctx.Done():
		return ctx.Err()
	}
}

// The cost of a request in a queue.
const (
	requestCost   = 50 * time.Millisecond
	operationCost = 2 * time.Millisecond
	scanCost      = 300 * time.Millisecond
)

// queuedStore starts a server whose clients pass through a queue.
type queuedStore func(*testing.T, *queue) opener

func startQueuedEtcd(t *testing.T, q *queue) opener {
	s := servers.StartEtcd(t, nil)
	return func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		return etcdlock.NewLockManager(queuedEtcdClient(t, s.Addr(), q), cfg, nil)
	}
}

func queuedEtcdClient(t *testing.T, addr string, q *queue) *clientv3.Client {
	intercept := func(ctx context.Context, method string, req, reply any, cc *grpc.ClientConn, invoke grpc.UnaryInvoker, opts ...grpc.CallOption) error {
		cost := requestCost
		switch r := req.(type) {
		case *pb.TxnRequest:
			cost += operationCost * time.Duration(len(r.Success))
		case *pb.RangeRequest:
			if r.Limit > 1 {
				cost = scanCost
			}
		}
		if err := q.serve(ctx, cost); err != nil {
			return status.FromContextError(err).Err()
		}
		return invoke(ctx, method, req, reply, cc, opts...)
	}
	client, err := clientv3.New(clientv3.Config{
		Endpoints: []string{addr}, Logger: zap.NewNop(), DialOptions: []grpc.DialOption{grpc.WithChainUnaryInterceptor(intercept)},
	})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { _ = client.Close() })
	return client
}

// redisQueue is a [redis.Hook]. Scans are the only scripts outside a pipeline.
type redisQueue struct{ *queue }

func (redisQueue) DialHook(next redis.DialHook) redis.DialHook { return next }

func (q redisQueue) ProcessHook(next redis.ProcessHook) redis.ProcessHook {
	return func(ctx context.Context, cmd redis.Cmder) error {
		if cmd.Name() == "eval" {
			if err := q.serve(ctx, scanCost); err != nil {
				cmd.SetErr(err)
				return err
			}
		}
		return next(ctx, cmd)
	}
}

func (q redisQueue) ProcessPipelineHook(next redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		if err := q.serve(ctx, requestCost+operationCost*time.Duration(len(cmds))); err != nil {
			return err
		}
		return next(ctx, cmds)
	}
}

func startQueuedRedis(t *testing.T, q *queue) opener {
	s := servers.StartRedis(t, nil)
	return func(_ context.Context, cfg *dlm.LockConfig) (*dlm.Manager, error) {
		client := redis.NewClient(&redis.Options{Addr: s.Addr()})
		client.AddHook(redisQueue{q})
		t.Cleanup(func() { _ = client.Close() })
		return redislock.NewLockManager(client, cfg, nil)
	}
}

// overload is a store behind a queue, with locks of the manager that will flood it and of another.
type overload struct {
	queue
	flooder *dlm.Manager
	kept    []func()
}

func startOverload(t *testing.T, start queuedStore) *overload {
	return whileStarting(func() *overload {
		o := &overload{}
		open := start(t, &o.queue)
		o.flooder = openManager(t, open, nil)
		o.kept = append(o.kept, holdMany(t, o.flooder, "own.", 20, slowTTL), holdMany(t, openManager(t, open, nil), "other.", 100, slowTTL))
		return o
	})
}

// run repeats a call in many goroutines until the locks have outlived their TTL. It
// asserts that calls succeed in each third of that time, and that few requests are in flight.
func (o *overload) run(t *testing.T, callers int, call func(ctx context.Context, caller int) error) {
	o.on.Store(true)
	ctx, stop := context.WithCancel(t.Context())
	var running sync.WaitGroup
	defer running.Wait()
	defer o.on.Store(false)
	defer stop()
	var completed atomic.Int64
	for i := range callers {
		running.Go(func() {
			for ctx.Err() == nil {
				if call(ctx, i) == nil {
					completed.Add(1)
				}
			}
		})
	}
	for third := range 3 {
		time.Sleep(slowTTL / 3)
		n := completed.Swap(0)
		t.Logf("%d calls succeeded in third %d", n, third+1)
		if n == 0 {
			t.Error("there is no progress")
		}
	}
	for _, kept := range o.kept {
		kept()
	}
	o.checkPeak(t)
}

func (q *queue) checkPeak(t *testing.T) {
	// The window of each lane, with room for renewals and probes.
	const maxInFlight = 40
	q.mu.Lock()
	defer q.mu.Unlock()
	t.Logf("up to %d requests were in flight", q.peak)
	if q.peak > maxInFlight {
		t.Errorf("want at most %d in flight", maxInFlight)
	}
}

func listsCostNoLock(t *testing.T, start queuedStore) {
	o := startOverload(t, start)
	o.run(t, 1500, func(ctx context.Context, _ int) error {
		_, err := o.flooder.ListLocks(ctx, "", "", 0)
		return err
	})
}

func etcdWithManyCallers(t *testing.T) {
	o := startOverload(t, startQueuedEtcd)
	o.run(t, 5000, func(ctx context.Context, caller int) error {
		l, err := o.flooder.TryLock(ctx, fmt.Sprint("caller.", caller), slowTTL)
		if err != nil {
			return err
		}
		return l.Release(ctx)
	})
}

func etcdWithManyReads(t *testing.T) {
	o := startOverload(t, startQueuedEtcd)
	o.run(t, 1500, func(ctx context.Context, caller int) error {
		_, err := o.flooder.GetLock(ctx, fmt.Sprint("other.", caller%100))
		return err
	})
}

func etcdWithManyMultiLocks(t *testing.T) {
	o := startOverload(t, startQueuedEtcd)
	o.run(t, 1500, func(ctx context.Context, caller int) error {
		l, err := dlm.TryMulti(ctx, o.flooder, []string{fmt.Sprint("a.", caller), fmt.Sprint("b.", caller)}, slowTTL)
		if err != nil {
			return err
		}
		return l.Release(ctx)
	})
}

// A repeated acquisition reads its key's queue. After a timeout, all callers repeat at once.
func etcdWithRepeatedAcquisitions(t *testing.T) {
	const callers = 1000
	var q queue
	b, err := etcdlock.New(queuedEtcdClient(t, servers.StartEtcd(t, nil).Addr(), &q), nil)
	if err != nil {
		t.Fatal(err)
	}
	defer b.Close()
	acquireAll := func() []int64 {
		tokens := make([]int64, callers)
		var calls errgroup.Group
		for i := range tokens {
			calls.Go(func() error {
				granted, err := b.Acquire(t.Context(), driver.Request{Key: fmt.Sprint("k", i), Owner: "a", TTL: time.Hour, Limit: 1})
				tokens[i] = granted.Token
				return err
			})
		}
		if err := calls.Wait(); err != nil {
			t.Fatal(err)
		}
		return tokens
	}
	first := acquireAll()
	q.on.Store(true)
	if !slices.Equal(acquireAll(), first) {
		t.Error("a repeated acquisition returned another token")
	}
	q.checkPeak(t)
}
