package remotelock

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/batch"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
)

// renewingNode takes a second to renew any leases, and records the size of each request.
type renewingNode struct {
	dlmv1connect.DriverServiceClient
	connection

	mu    sync.Mutex
	sizes []int
}

func (*renewingNode) Available() int { return 1 }

func (n *renewingNode) Batch(_ context.Context, req *dlmv1.BatchRequest) (*dlmv1.BatchResponse, error) {
	n.mu.Lock()
	n.sizes = append(n.sizes, len(req.Steps))
	n.mu.Unlock()
	time.Sleep(time.Second)
	return &dlmv1.BatchResponse{Results: apiconv.Map(req.Steps, func(s *dlmv1.Step) *dlmv1.StepResult {
		return &dlmv1.StepResult{Leases: []*dlmv1.Lease{s.GetExtend()}}
	})}, nil
}

func openOnRenewingNode(t *testing.T, cluster string) (*Backend, *renewingNode) {
	fake, nodes := new(renewingNode), newSelector(nil, settings{Options: Options{Timeout: time.Minute}})
	nodes.node = &node{steps: fake, conn: fake, current: t.Context(), info: new(dlmv1.InfoResponse)}
	nodes.node.clocks.observe(nil)
	b := newBackend(nodes, &dlmv1.InfoResponse{ClusterId: cluster})
	t.Cleanup(func() { b.Close() })
	return b, fake
}

func renewalsOf(call, count int) []driver.Renewal {
	batch := make([]driver.Renewal, count)
	for i := range batch {
		name := fmt.Sprint(call, "/", i)
		batch[i].Lease = driver.Lease{Key: name, Owner: name, Token: 1, TTL: time.Minute}
	}
	return batch
}

func TestRetriedRenewalsShareRequestsOnRaft(t *testing.T) {
	t.Parallel()
	const behindSlowRequest = 20 * time.Millisecond
	for name, tt := range map[string]struct {
		cluster     string
		calls, want []int
		delay       time.Duration
	}{
		"one call":      {"id", []int{100}, []int{100}, 0},
		"retries":       {"id", []int{16, 16, 16, 1, 1, 1}, []int{16, 35}, behindSlowRequest},
		"full requests": {"id", []int{1, 200, 56, 1, 256}, []int{1, 1, 256, 256}, behindSlowRequest},
		"another store": {"", []int{16, 16, 1, 1}, []int{1, 1, 16, 16}, 0},
	} {
		synctest.Test(t, func(t *testing.T) {
			b, fake := openOnRenewingNode(t, tt.cluster)
			start := time.Now()
			var callers sync.WaitGroup
			for call, count := range tt.calls {
				callers.Go(func() {
					batch := renewalsOf(call, count)
					b.Extend(t.Context(), batch)
					if i := slices.IndexFunc(batch, func(r driver.Renewal) bool { return r.Err != nil }); i >= 0 {
						t.Errorf("%s: %+v", name, batch[i])
					}
				})
				synctest.Wait()
			}
			callers.Wait()
			if slices.Sort(fake.sizes); !slices.Equal(fake.sizes, tt.want) || time.Since(start) != time.Second+tt.delay {
				t.Errorf("%s: requests of %v steps took %v, want %v", name, fake.sizes, time.Since(start), tt.want)
			}
		})
	}
}

// The callers of a request resume one after the other. If the next renewal of the first
// were sent alone, the others would queue behind it.
func TestDeliveryOfRenewalsHoldsOnlyRenewals(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b, fake := openOnRenewingNode(t, "id")
		var callers sync.WaitGroup
		var calls []*call
		for i := range 3 {
			renewal := &dlmv1.Step{Op: &dlmv1.Step_Extend{Extend: apiconv.EncodeLease(renewalsOf(i, 1)[0].Lease)}}
			calls = append(calls, &call{ctx: t.Context(), steps: []*dlmv1.Step{renewal}, reply: batch.NewReply()})
		}
		callers.Go(func() { b.sendRenewals(calls) })
		<-calls[0].reply.Ready()
		if end, _ := b.batcher.Enter("acquirer", nil); end == nil {
			t.Error("an acquisition was queued")
			b.batcher.Withdraw(nil)
		} else {
			end()
		}
		start := time.Now()
		for i, c := range calls {
			callers.Go(func() { b.Extend(t.Context(), renewalsOf(i, 1)) })
			synctest.Wait()
			c.reply.Leave()
		}
		callers.Wait()
		if want := []int{3, 3}; !slices.Equal(fake.sizes, want) || time.Since(start) != time.Second {
			t.Errorf("requests of %v steps took %v, want %v and 1s", fake.sizes, time.Since(start), want)
		}
	})
}

func TestCloseEndsQueuedRenewals(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		b, _ := openOnRenewingNode(t, "id")
		queued := renewalsOf(1, 1)
		var callers sync.WaitGroup
		for _, batch := range [][]driver.Renewal{renewalsOf(0, 1), queued} {
			callers.Go(func() { b.Extend(t.Context(), batch) })
			synctest.Wait()
		}
		must(t, b.Close())
		callers.Wait()
		daemontest.WantError(t, queued[0].Err, driver.ErrClosed)
	})
}
