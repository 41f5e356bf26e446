package daemon_test

import (
	"maps"
	"strconv"
	"testing"
	"time"

	"google.golang.org/grpc/metadata"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/rig"
)

// TestHundredThousandWaiters runs with the default limits.
func TestHundredThousandWaiters(t *testing.T) {
	t.Parallel()
	const waiters, batchSize, maxMemory = 100_000, 250, 200 << 20
	clients := daemontest.File(t, daemontest.Client("greedy")+daemontest.Client("ops"))
	n := serve(t, "--clients-file", clients, "--liveness-window=1h").ready()
	f := rig.Fixture{T: t}
	b := dial(t, &remotelock.Options{Token: "ops", Timeout: daemontest.Patience}, n.addr)
	other := f.Manage(b, nil)
	held := f.Acquire(other, "hot", time.Hour)

	results := make(map[dlmv1.Reason]int)
	conn, ctx := dialGRPC(t, n.addr), metadata.AppendToOutgoingContext(t.Context(), "authorization", "Bearer greedy")
	flooded := make(chan error, 1)
	go func() {
		var err error
		for first := 0; first < waiters && err == nil; first += batchSize {
			var res dlmv1.BatchResponse
			err = conn.Invoke(ctx, dlmv1connect.DriverServiceBatchProcedure, waiterBatch(first, batchSize), &res)
			for _, result := range res.Results {
				results[result.Error.GetReason()]++
			}
		}
		flooded <- err
	}()
	pairs := 0
	for pace := time.Tick(100 * time.Millisecond); len(flooded) == 0; <-pace {
		pairs++
		f.Release(f.Acquire(other, "cold", time.Minute))
	}
	must(t, <-flooded)
	if want := map[dlmv1.Reason]int{dlmv1.Reason_REASON_HELD: 20_000, dlmv1.Reason_REASON_QUOTA_EXCEEDED: 80_000}; !maps.Equal(results, want) {
		t.Errorf("results %v, want %v", results, want)
	}
	must(t, held.Extend(f.Ctx(), time.Hour))
	f.Refused(b, driver.Request{Key: "hot", Owner: "o", TTL: time.Minute, Limit: 1, Enqueue: true})
	memory := n.metric("go_memstats_sys_bytes")
	t.Logf("%.0f MB of memory; the other client made %d pairs", memory/1e6, pairs)
	if memory == 0 || memory > maxMemory {
		t.Errorf("the node uses %.0f bytes", memory)
	}
}

func waiterBatch(first, n int) *dlmv1.BatchRequest {
	req := new(dlmv1.BatchRequest)
	for i := range n {
		claim := apiconv.EncodeRequest(driver.Request{Key: "hot", Owner: strconv.Itoa(first + i), TTL: time.Minute, Limit: 1, Enqueue: true})
		req.Steps = append(req.Steps, &dlmv1.Step{Op: &dlmv1.Step_Acquire{Acquire: claim}})
	}
	return req
}
