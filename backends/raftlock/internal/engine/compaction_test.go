package engine

import (
	"bytes"
	"io"
	"testing"

	"github.com/hashicorp/raft"
)

// loneState drives a state machine as the library does, and takes the snapshots that are due.
type loneState struct {
	meteredState
	t       *testing.T
	logged  int // the bytes of the applied entries, with their overhead
	written int // the bytes of the snapshots
}

type bufferSink struct {
	raft.SnapshotSink
	data bytes.Buffer
}

func (s *bufferSink) Write(p []byte) (int, error) { return s.data.Write(p) }

func newLoneState(t *testing.T, size int) *loneState {
	growth := newLogGrowth(Compaction{Threshold: 8 * EntryOverhead, TrailingEntries: 4})
	return &loneState{meteredState: meteredState{&blankState{size: size}, growth}, t: t}
}

func (s *loneState) applyEntry(size int) {
	s.logged += size + EntryOverhead
	s.Apply(&raft.Log{Data: make([]byte, size)})
	select {
	case <-s.growth.due:
		s.persist()
	default:
	}
}

func (s *loneState) persist() []byte {
	snapshot, err := s.Snapshot()
	must(s.t, err)
	defer snapshot.Release()
	var sink bufferSink
	must(s.t, snapshot.Persist(&sink))
	s.written += sink.data.Len()
	return sink.data.Bytes()
}

// While the state keeps its size, snapshots take about as many bytes as the log.
func TestSnapshotsGrowWithTheLog(t *testing.T) {
	t.Parallel()
	for _, size := range []int{10 << 10, 100 << 10} {
		for _, restarted := range []bool{false, true} {
			s := newLoneState(t, size)
			snapshot := s.persist()
			if restarted {
				s = newLoneState(t, size)
				must(t, s.Restore(io.NopCloser(bytes.NewReader(snapshot))))
			}
			s.written = 0
			for s.logged < 3*size {
				s.applyEntry(1000)
				if s.written > s.logged {
					t.Fatalf("state of %d bytes, restarted %v: %d bytes of snapshots for %d of entries", size, restarted, s.written, s.logged)
				}
			}
			if s.written == 0 {
				t.Errorf("state of %d bytes, restarted %v: no snapshot after %d bytes of entries", size, restarted, s.logged)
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
		g := newLogGrowth(DefaultCompaction)
		g.setSnapshotSize(tt.snapshotMiB << 20)
		for range 30_000 {
			g.add(tt.entryKiB << 10)
		}
		if got := g.startSnapshot(); got != uint64(tt.want) {
			t.Errorf("%+v: %d entries are kept", tt, got)
		}
	}
}
