package raftlock

import (
	"fmt"
	"testing"
	"time"
)

func (n *Node) snapshotSize(tb testing.TB) int {
	snapshot, err := n.fsm.Snapshot()
	must(tb, err)
	return len(snapshot.(fsmSnapshot).Finish().Encode())
}

func TestReleasedKeysCostNothing(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		const keys = 100
		b := c.backend(0)
		empty := c.node(0).snapshotSize(t)
		var last int64
		for i := range keys {
			lease := grant(t, b, fmt.Sprint("order:", i), "o")
			must(t, b.Release(t.Context(), lease))
			last = lease.Token
		}
		time.Sleep(time.Minute + 2*time.Second)
		for i := range 3 {
			if growth := c.node(i).snapshotSize(t) - empty; growth >= keys { // counters take a few more bytes
				t.Errorf("the state of idle node %d has grown by %d bytes", i, growth)
			}
		}
		index := c.node(0).fsm.stats().Index
		if time.Sleep(5 * time.Second); c.node(0).fsm.stats().Index != index {
			t.Error("an idle cluster keeps writing")
		}
		if token := grant(t, b, "order:0", "p").Token; token <= last {
			t.Errorf("token %d after %d", token, last)
		}
	})
}
