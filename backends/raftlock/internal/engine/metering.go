package engine

import (
	"io"

	"github.com/hashicorp/raft"
)

// meteredState is the state machine as the library sees it. It reports the sizes
// of entries and snapshots to logGrowth.
type meteredState struct {
	raft.FSM
	growth *logGrowth
}

func (m meteredState) Apply(l *raft.Log) any {
	m.growth.add(len(l.Data))
	return m.FSM.Apply(l)
}

// StoreConfiguration makes the library count a membership change as applied. It
// would otherwise refuse to take a snapshot until the next entry.
func (meteredState) StoreConfiguration(uint64, raft.Configuration) {}

func (m meteredState) Snapshot() (raft.FSMSnapshot, error) {
	snapshot, err := m.FSM.Snapshot()
	if err != nil {
		return nil, err
	}
	return meteredSnapshot{snapshot, m.growth}, nil
}

func (m meteredState) Restore(source io.ReadCloser) error {
	counted := &countingReader{ReadCloser: source}
	if err := m.FSM.Restore(counted); err != nil {
		return err
	}
	m.growth.setSnapshotSize(counted.size)
	return nil
}

type meteredSnapshot struct {
	raft.FSMSnapshot
	growth *logGrowth
}

func (s meteredSnapshot) Persist(sink raft.SnapshotSink) error {
	return s.FSMSnapshot.Persist(&meteredSink{SnapshotSink: sink, growth: s.growth})
}

// meteredSink reports a snapshot's size before it writes, so that the entries
// which arrive during a long write already count against the new threshold.
type meteredSink struct {
	raft.SnapshotSink
	growth *logGrowth
	size   int // the bytes passed to Write so far
}

func (s *meteredSink) Write(p []byte) (int, error) {
	s.size += len(p)
	s.growth.setSnapshotSize(s.size)
	return s.SnapshotSink.Write(p)
}

type countingReader struct {
	io.ReadCloser
	size int // the bytes read so far
}

func (r *countingReader) Read(p []byte) (int, error) {
	n, err := r.ReadCloser.Read(p)
	r.size += n
	return n, err
}
