package raftlock

import (
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
)

// copyVolume returns a copy of the disk of a stopped node.
func copyVolume(t *testing.T, d *memDisk) *memDisk {
	c := newMemDisk()
	c.identity = d.identity
	c.snapshot.Store(d.snapshot.Load())
	first, _ := d.FirstIndex()
	last, _ := d.LastIndex()
	for i := first; i <= last; i++ {
		entry := new(raft.Log)
		must(t, d.GetLog(i, entry))
		must(t, c.InmemStore.StoreLog(entry))
	}
	term, err := d.GetUint64([]byte("CurrentTerm"))
	must(t, err)
	must(t, c.SetUint64([]byte("CurrentTerm"), term))
	return c
}

// The same copies are put back twice, each time after further grants.
func TestTokensRiseAfterVolumesArePutBack(t *testing.T) {
	t.Parallel()
	for name, size := range map[string]int{"one node": 1, "three nodes": 3} {
		inBubbles(t, name, func(t *testing.T) {
			c := newCluster(t, size).startAll()
			kept := grant(t, c.backend(0), "kept", "a")
			c.killAll()
			volumes := c.disks
			var last int64
			for round := range 3 {
				for i := range size {
					c.disks[i] = copyVolume(t, volumes[i])
				}
				c.startAll()
				token := grant(t, c.backend(0), "k", "a").Token
				if token <= last {
					t.Errorf("round %d: token %d follows %d", round, token, last)
				}
				last = token
				must(t, extend(c.backend(0), kept))
				c.killAll()
			}
		})
	}
}

// Fake time stands in for a clock that is wrong.
func TestWrongClockKeepsTokensInOrder(t *testing.T) {
	const year = 365 * 24 * time.Hour
	t.Parallel()
	for name, tc := range map[string]struct {
		floor    int64
		downtime time.Duration
		want     int64
	}{
		"behind the counter":     {floor: 5e15, want: 5e15 + 1},
		"beyond the token range": {downtime: 258 * year, want: state.MaxTokenFloor + 1},
	} {
		inBubbles(t, name, func(t *testing.T) {
			c := newCluster(t, 1).startAll()
			must(t, c.node(0).Restore(t.Context(), Backup{TokenFloor: tc.floor}))
			for i, key := range []string{"first", "second"} {
				c.killAll()
				if i == 0 {
					time.Sleep(tc.downtime)
				}
				token := grant(t, c.startAll().backend(0), key, "a").Token
				if want := tc.want + int64(i); token != want {
					t.Errorf("got token %d, want %d", token, want)
				}
			}
		})
	}
}

func TestFailoverDoesNotReadTheWallClock(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		before := grant(t, c.backend(0), "before", "a").Token
		c.failover()
		if after := grant(t, c.backend(0), "after", "a").Token; after != before+1 {
			t.Errorf("token %d follows %d", after, before)
		}
	})
}
