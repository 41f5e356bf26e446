package server_test

import (
	"context"
	"fmt"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"google.golang.org/protobuf/encoding/protojson"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/backend/batch"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
	"github.com/go-dlm/dlm/memlock"
)

// runner takes whole batches, as the Raft backend does.
type runner struct {
	*memlock.Backend
	before func([]batch.Step) // or nil
}

func (r runner) RunSteps(ctx context.Context, steps []batch.Step) {
	if r.before != nil {
		r.before(steps)
	}
	for i := range steps {
		if s := &steps[i]; s.Release {
			s.Err = r.Release(ctx, s.Lease)
		} else {
			s.Lease, s.Err = r.Acquire(ctx, s.Request)
		}
	}
}

func startOver(t *testing.T, backend driver.Backend, clients ...string) *fixture {
	auth := daemontest.Auth(t, daemontest.File(t, strings.Join(clients, "")))
	return &fixture{t: t, Server: daemontest.Start(t, server.Config{Backend: backend, Auth: auth})}
}

func (f *fixture) batch(token string, steps ...string) []*dlmv1.StepResult {
	f.t.Helper()
	body := `{"livenessWindow":"7200s","steps":[` + strings.Join(steps, ",") + `]}`
	var res dlmv1.BatchResponse
	must(f.t, protojson.Unmarshal([]byte(f.post("DriverService/Batch", body, as(token)...).want(f.t, 200).body), &res))
	return res.Results
}

func claimJSON(key, rest string) string {
	return fmt.Sprintf(`{"acquire":{"key":%q,"owner":"o","manager":"m","ttl":"60s","permits":1%s}}`, key, rest)
}

func leaseJSON(op, key string, token int64) string {
	return fmt.Sprintf(`{%q:{"key":%q,"owner":"o","ttl":"60s","token":%d}}`, op, key, token)
}

// A batch has the same results, whether or not the store takes it whole.
func TestBatchOverEachKindOfStore(t *testing.T) {
	for _, whole := range []bool{false, true} {
		var calls [][]string
		store := daemontest.Memory(t, time.Hour)
		var backend driver.Backend = store
		if whole {
			backend = runner{store, func(steps []batch.Step) {
				calls = append(calls, apiconv.Map(steps, func(s batch.Step) string { return s.Request.Key + s.Lease.Key }))
			}}
		}
		f := startOver(t, backend, client("a", "prefixes: [a/]"), client("b"))
		theirs := f.batch("b", claimJSON("a/theirs", ""), claimJSON("a/held", ""))[0].Leases[0].Token
		mine := f.batch("a", claimJSON("a/done", ""), claimJSON("a/kept", ""))
		cases := []struct {
			step string
			want dlmv1.Reason
		}{
			{claimJSON("forbidden", ""), dlmv1.Reason_REASON_PERMISSION_DENIED},
			{claimJSON("a/free", ""), 0},
			{leaseJSON("release", "a/theirs", theirs), dlmv1.Reason_REASON_LOST},
			{claimJSON("a/window", `,"enqueue":true`), dlmv1.Reason_REASON_INVALID},
			{leaseJSON("extend", "a/kept", mine[1].Leases[0].Token), 0},
			{claimJSON("a/held", ""), dlmv1.Reason_REASON_HELD},
			{leaseJSON("release", "forbidden", 1), dlmv1.Reason_REASON_PERMISSION_DENIED},
			{claimJSON("a/resize", `,"resizeFrom":2`), dlmv1.Reason_REASON_PERMISSION_DENIED},
			{leaseJSON("release", "a/done", mine[0].Leases[0].Token), 0},
			{leaseJSON("downgrade", "a/none", 1), dlmv1.Reason_REASON_LOST},
			{`{}`, dlmv1.Reason_REASON_UNSUPPORTED},
		}
		var steps []string
		for _, tc := range cases {
			steps = append(steps, tc.step)
		}
		results := f.batch("a", steps...)
		for i, tc := range cases {
			if got := results[i].GetError(); got.GetReason() != tc.want {
				t.Errorf("whole %v: %s: got %v, want %v", whole, tc.step, got, tc.want)
			}
		}
		if got := results[1].Leases; len(got) != 1 || got[0].Key != "a/free" || got[0].Owner != "o" || len(results[8].Leases) != 0 {
			t.Errorf("whole %v: granted %v, and a release returned %v", whole, got, results[8].Leases)
		}
		if want := []string{"a/theirs", "a/done", "a/free", "a/held"}; whole && (len(calls) != 3 || !slices.Equal(calls[2], want)) {
			t.Errorf("the store's calls were %v, want three that end with %v", calls, want)
		}
		f.get("/metrics", as("b")...).want(t, 200, "dlm_server_locks 4\n",
			`{op="acquire",result="ok"} 5`+"\n", `{op="acquire",result="held"} 1`+"\n", `{op="release",result="ok"} 1`+"\n")
	}
}

// The slow batches fill the client's budget for acquisitions.
func TestSlowBatchesDoNotDelayAHolder(t *testing.T) {
	entered, proceed := make(chan struct{}), make(chan struct{})
	f := startOver(t, runner{daemontest.Memory(t, time.Hour), func(steps []batch.Step) {
		if len(steps) == apiconv.MaxSteps {
			entered <- struct{}{}
			<-proceed
		}
	}}, client("a"))
	token := f.batch("a", claimJSON("mine", ""))[0].Leases[0].Token
	var slow sync.WaitGroup
	send := func(name int) {
		steps := make([]string, apiconv.MaxSteps)
		for i := range steps {
			steps[i] = claimJSON(fmt.Sprint(name, "/", i), "")
		}
		slow.Go(func() {
			if i := slices.IndexFunc(f.batch("a", steps...), func(r *dlmv1.StepResult) bool { return r.Error != nil }); i >= 0 {
				t.Errorf("step %d of batch %d failed", i, name)
			}
		})
	}
	for i := range server.MaxSteps / apiconv.MaxSteps {
		send(i)
		<-entered
	}
	for _, op := range []string{"extend", "release"} {
		must(t, apiconv.DecodeError(f.batch("a", leaseJSON(op, "mine", token))[0].Error))
	}
	close(proceed)
	slow.Wait()

	// The budget is free again, so a full batch goes to the store whole.
	send(-1)
	<-entered
	slow.Wait()
}
