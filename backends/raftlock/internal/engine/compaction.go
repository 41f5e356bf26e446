package engine

import (
	"errors"
	"sync"

	"github.com/hashicorp/raft"
)

// Compaction says when the log is replaced by a snapshot.
type Compaction struct {
	// Threshold is the size of the entries between two snapshots, in bytes.
	Threshold int
	// TrailingEntries is how many entries a snapshot leaves in the log for slow
	// followers, as far as they fit into [Compaction.TrailingBytes].
	TrailingEntries uint64
}

// DefaultCompaction is the policy outside tests.
var DefaultCompaction = Compaction{Threshold: 32 << 20, TrailingEntries: 2048}

// TrailingBytes bounds the size of the entries that a snapshot leaves in the log.
func (c Compaction) TrailingBytes() int { return c.Threshold / 8 }

// forSnapshot returns the policy for a state of this size. With a fixed threshold,
// the number of snapshots and the cost of each would both grow with the locks. So
// would the entries that a follower misses while it installs one.
func (c Compaction) forSnapshot(size int) Compaction {
	if size <= c.Threshold {
		return c
	}
	return Compaction{Threshold: size, TrailingEntries: c.TrailingEntries * uint64(size) / uint64(c.Threshold)}
}

// EntryOverhead is added to the size of each entry, which bounds their number too.
const EntryOverhead = 1 << 10

// logGrowth tracks the applied entries, and says when a snapshot is due.
type logGrowth struct {
	least Compaction    // the policy while snapshots are small
	due   chan struct{} // has a value while a snapshot is requested and not yet begun

	mu            sync.Mutex
	policy        Compaction // least, scaled to the size of the latest snapshot
	sinceSnapshot int        // the bytes applied since it last reached the threshold, with their overhead
	trailing      []int      // the sizes of the entries that a snapshot would keep, oldest first
	trailingBytes int        // the sum of trailing
	damaged       bool       // the log has an entry that cannot be read, so the next snapshot keeps none
}

func newLogGrowth(policy Compaction) *logGrowth {
	return &logGrowth{least: policy, policy: policy, due: make(chan struct{}, 1)}
}

func (g *logGrowth) setSnapshotSize(size int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.policy = g.least.forSnapshot(size)
}

// add records an applied entry.
func (g *logGrowth) add(size int) {
	g.mu.Lock()
	defer g.mu.Unlock()
	g.trailing = append(g.trailing, size)
	g.trailingBytes += size
	for g.trailingBytes > g.policy.TrailingBytes() || uint64(len(g.trailing)) > g.policy.TrailingEntries {
		g.trailingBytes -= g.trailing[0]
		g.trailing = g.trailing[1:]
	}
	g.sinceSnapshot += size + EntryOverhead
	if g.sinceSnapshot >= g.policy.Threshold {
		g.sinceSnapshot = 0
		g.requestSnapshot()
	}
}

func (g *logGrowth) requestSnapshot() { signal(g.due) }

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
		g.damaged = false
		g.trailing, g.trailingBytes = nil, 0
	}
	return uint64(len(g.trailing))
}

// compactLog takes a snapshot whenever one is due.
func (r *Raft) compactLog() {
	for {
		select {
		case <-r.ctx.Done():
			return
		case <-r.growth.due:
		}
		err := r.takeSnapshot()
		if err != nil && r.ctx.Err() == nil {
			r.cfg.Logger.Warn("snapshot failed; the log grows until the next one", "error", err)
			// A failed repair is requested again at once, so without a pause this would spin.
			sleep(r.ctx, r.cfg.Timing.StallTimeout())
		}
	}
}

func (r *Raft) takeSnapshot() error {
	r.reload(func(c *raft.ReloadableConfig) { c.TrailingLogs = r.growth.startSnapshot() })
	err := r.Snapshot().Error()
	if errors.Is(err, raft.ErrNothingNewToSnapshot) {
		return r.snapshots.rewrite()
	}
	return err
}
