package raftlock

import (
	"bytes"
	"fmt"
	"io"
	"testing"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
)

// loneFSM drives a state machine as the library does, and takes the snapshots that are due.
type loneFSM struct {
	*fsm
	t        *testing.T
	index    uint64
	logged   int
	written  int
	snapshot []byte
}

type bufferSink struct {
	raft.SnapshotSink
	data bytes.Buffer
}

func (s *bufferSink) Write(p []byte) (int, error) { return s.data.Write(p) }

func newLoneFSM(t *testing.T) *loneFSM {
	policy := compaction{threshold: 8 * entryOverhead, trailingEntries: 4}
	return &loneFSM{fsm: newFSM(t.Context(), policy, func(err error) { t.Error(err) }), t: t}
}

// applyAll acquires or renews locks, 50 in each entry.
func (f *loneFSM) applyAll(kind state.Kind, locks int) {
	for first := 0; first < locks; first += 50 {
		entry := state.Entry{Limits: state.Limits{TTL: time.Hour, Locks: locks}}
		for i := first; i < first+50; i++ {
			entry.Ops = append(entry.Ops, state.Op{Kind: kind, Request: request(fmt.Sprint(i), "o"), Token: int64(i + 1), TicketLife: time.Second})
		}
		data := entry.Encode()
		f.index, f.logged = f.index+1, f.logged+len(data)+entryOverhead
		must(f.t, f.Apply(&raft.Log{Index: f.index, Data: data}).(state.Outcome).Results[0].Err)
		if len(f.growth.due) > 0 {
			<-f.growth.due
			f.persist()
		}
	}
}

func (f *loneFSM) persist() {
	var sink bufferSink
	s, err := f.Snapshot()
	must(f.t, err)
	defer s.Release()
	must(f.t, s.Persist(&sink))
	f.snapshot, f.written = sink.data.Bytes(), f.written+sink.data.Len()
}

// While locks are renewed, snapshots take about as many bytes as the log.
func TestSnapshotsGrowWithTheLog(t *testing.T) {
	t.Parallel()
	for _, locks := range []int{300, 3000} {
		for _, restarted := range []bool{false, true} {
			f := newLoneFSM(t)
			f.applyAll(state.Acquire, locks)
			f.persist()
			if snapshot := f.snapshot; restarted {
				f = newLoneFSM(t)
				must(t, f.Restore(io.NopCloser(bytes.NewReader(snapshot))))
			}
			f.logged, f.written, f.growth.sinceSnapshot = 0, 0, 0
			for range 3 {
				if f.applyAll(state.Extend, locks); f.written > f.logged {
					t.Errorf("%d locks, restarted %v: %d bytes of snapshots for %d of entries", locks, restarted, f.written, f.logged)
				}
			}
			if f.written == 0 {
				t.Errorf("%d locks, restarted %v: no snapshot after %d bytes of entries", locks, restarted, f.logged)
			}
		}
	}
}

// A follower needs the entries that arrive while it installs a snapshot.
func TestTrailingEntriesGrowWithTheSnapshot(t *testing.T) {
	t.Parallel()
	for _, tt := range []struct{ snapshotMiB, entryKiB, want int }{
		{1, 1, 2048}, {1, 64, 64}, {320, 1, 20480}, {320, 64, 640},
	} {
		g := newLogGrowth(defaultCompaction)
		g.setSnapshotSize(tt.snapshotMiB << 20)
		for range 30_000 {
			g.add(tt.entryKiB << 10)
		}
		if got := g.startSnapshot(); got != uint64(tt.want) {
			t.Errorf("%+v: %d entries are kept", tt, got)
		}
	}
}
