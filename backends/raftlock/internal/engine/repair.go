package engine

import (
	"errors"
	"io"
	"sync/atomic"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

// repairingSnapshots replaces a snapshot that the leader cannot read. The state in
// memory is intact, and the library would try the same file forever.
type repairingSnapshots struct {
	raft.SnapshotStore
	raft *Raft
	// opened is the first snapshot that was read, or nil. A node that has a snapshot
	// reads it at its start.
	opened atomic.Pointer[raft.SnapshotMeta]
}

func (s *repairingSnapshots) List() ([]*raft.SnapshotMeta, error) {
	list, err := s.SnapshotStore.List()
	if len(list) == 0 {
		s.repair(errors.Join(errors.New("there is no valid snapshot"), err))
	}
	return list, err
}

func (s *repairingSnapshots) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, content, err := s.SnapshotStore.Open(id)
	if err != nil {
		s.repair(err)
		return nil, nil, err
	}
	s.opened.CompareAndSwap(nil, meta)
	return meta, content, nil
}

// repair requests a new snapshot if this node leads. A leader reads its snapshot
// only to send it to a follower.
func (s *repairingSnapshots) repair(cause error) {
	r := s.raft
	if r.hasStarted() && r.State() == raft.Leader {
		r.cfg.LibraryLogger.Error("cannot read the snapshot that a follower needs; writing a new one", "error", cause)
		r.growth.requestSnapshot()
	}
}

// rewrite stores the snapshot that the node started from again. The library takes
// none until it has applied an entry, which may need the follower's vote.
func (s *repairingSnapshots) rewrite() error {
	meta := s.opened.Load()
	data, index := s.raft.cfg.State.Copy()
	if meta == nil || index > meta.Index {
		return nil
	}
	sink, err := s.Create(meta.Version, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex, nil)
	if err != nil {
		return err
	}
	if _, err := sink.Write(data); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// repairingLog replaces a damaged entry by a snapshot, if it has been applied.
type repairingLog struct {
	storage.Log
	raft *Raft
}

func (l repairingLog) GetLog(index uint64, e *raft.Log) error {
	r := l.raft
	err := l.Log.GetLog(index, e)
	if !errors.Is(err, wire.ErrDamaged) || !r.hasStarted() || index > r.cfg.State.Applied() {
		return err
	}
	r.cfg.LibraryLogger.Error("cannot read a log entry that a follower needs; writing a new snapshot", "error", err)
	r.growth.dropLog()
	return raft.ErrLogNotFound // the library then sends the snapshot
}
