package quorum

import (
	"context"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/redis/go-redis/v9"
)

// usedNode is a client hook that passes the setup as a node with data. If hang is not nil,
// it responds only when that is closed.
type usedNode struct {
	runID int
	hang  <-chan struct{}
}

func (usedNode) DialHook(next redis.DialHook) redis.DialHook { return next }

func (n usedNode) ProcessHook(redis.ProcessHook) redis.ProcessHook {
	return func(_ context.Context, cmd redis.Cmder) error {
		if n.hang != nil {
			<-n.hang
		}
		var reply any = []any{}
		switch cmd.Name() {
		case "info":
			reply = fmt.Sprintf("run_id:%d\r\n", n.runID)
		case "get":
			reply = "0"
		}
		cmd.(interface{ SetVal(any) }).SetVal(reply)
		return nil
	}
}

func (n usedNode) ProcessPipelineHook(redis.ProcessPipelineHook) redis.ProcessPipelineHook {
	return func(ctx context.Context, cmds []redis.Cmder) error {
		for _, cmd := range cmds {
			_ = n.ProcessHook(nil)(ctx, cmd) // never fails
		}
		return nil
	}
}

func TestFirstCallWaitsOneNodeTimeoutForAHungNode(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		hang := make(chan struct{})
		var clients []redis.UniversalClient
		for _, n := range []usedNode{{1, nil}, {2, nil}, {3, hang}} {
			clients = append(clients, fakeClient(t, n))
		}
		const nodeTimeout = 200 * time.Millisecond
		b, err := New(clients, Options{NodeTimeout: nodeTimeout, MaxTTL: time.Minute})
		if err != nil {
			t.Fatal(err)
		}
		defer b.Close()
		defer close(hang)
		start := time.Now()
		err = b.ready(t.Context())
		if usable, _ := b.setupResult(); err != nil || usable != 2 || time.Since(start) != nodeTimeout {
			t.Errorf("%d nodes are usable after %v (%v), want 2 after %v; node 0: %v", usable, time.Since(start), err, nodeTimeout, b.nodes[0].setupError())
		}
	})
}
