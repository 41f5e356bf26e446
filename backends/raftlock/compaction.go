package raftlock

import (
	"errors"
	"sync"

	"github.com/hashicorp/raft"
)

// compaction says when the log is replaced by a snapshot.
type compaction struct {
	threshold       int    // bytes applied since the last snapshot
	trailingEntries uint64 // kept for slow followers, as far as they fit trailingBytes
}

var defaultCompaction = compaction{threshold: 32 << 20, trailingEntries: 2048}

func (c compaction) trailingBytes() int { return c.threshold / 8 }

// forSnapshot returns the policy for a state of this size. With a fixed threshold,
// the number of snapshots and the cost of each would both grow with the locks. So
// would the entries that a follower misses while it installs one.
func (c compaction) forSnapshot(size int) compaction {
	if size <= c.threshold {
		return c
	}
	return compaction{threshold: size, trailingEntries: c.trailingEntries * uint64(size) / uint64(c.threshold)}
}

// entryOverhead is added to the size of each entry, which bounds their number too.
const entryOverhead = 1 << 10

// logGrowth tracks the applied entries, and says when a snapshot is due.
type logGrowth struct {
	least compaction
	due   chan struct{}

	mu            sync.Mutex
	policy        compaction // for the latest snapshot
	sinceSnapshot int
	trailing      []int // the sizes of the entries that a snapshot would keep
	trailingBytes int
	damaged       bool // the log has an entry that cannot be read
}

func newLogGrowth(policy compaction) *logGrowth {
	return &logGrowth{least: policy, policy: policy, due: make(chan struct{}, 1)}
}

func (g *logGrowth) setSnapshotSize(size int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.policy = g.least.forSnapshot(size)
}

func (g *logGrowth) add(size int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.trailing, g.trailingBytes = append(g.trailing, size), g.trailingBytes+size
	for g.trailingBytes > g.policy.trailingBytes() || uint64(len(g.trailing)) > g.policy.trailingEntries {
		g.trailing, g.trailingBytes = g.trailing[1:], g.trailingBytes-g.trailing[0]
	}
	if g.sinceSnapshot += size + entryOverhead; g.sinceSnapshot >= g.policy.threshold {
		g.sinceSnapshot = 0
		g.requestSnapshot()
	}
}

func (g *logGrowth) requestSnapshot() {
	select {
	case g.due <- struct{}{}:
	default:
	}
}

// dropLog requests a snapshot that replaces all applied entries.
func (g *logGrowth) dropLog() {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.damaged = true
	g.requestSnapshot()
}

// startSnapshot returns the number of entries to keep.
func (g *logGrowth) startSnapshot() uint64 {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.damaged {
		g.damaged, g.trailing, g.trailingBytes = false, nil, 0
	}
	return uint64(len(g.trailing))
}

// compactLog takes a snapshot whenever one is due.
func (n *Node) compactLog() {
	for {
		select {
		case <-n.ctx.Done():
			return
		case <-n.fsm.growth.due:
		}
		if err := n.takeSnapshot(); err != nil && n.ctx.Err() == nil {
			n.cfg.Logger.Warn("snapshot failed; the log grows until the next one", "error", err)
			sleep(n.ctx, n.cfg.stallTimeout()) // a repair is requested again at once
		}
	}
}

func (n *Node) takeSnapshot() error {
	n.reloadRaft(func(c *raft.ReloadableConfig) { c.TrailingLogs = n.fsm.growth.startSnapshot() })
	err := n.raft.Snapshot().Error()
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return n.snapshots.rewrite()
	}
	return err
}
