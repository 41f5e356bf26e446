package raftlock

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
	node   *Node
	opened atomic.Pointer[raft.SnapshotMeta] // the first, which the node started from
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

// repair ignores all but a leader, which reads a snapshot only for a follower.
func (s *repairingSnapshots) repair(cause error) {
	if n := s.node; n.hasStarted() && n.raft.State() == raft.Leader {
		n.libLog.Error("cannot read the snapshot that a follower needs; writing a new one", "error", cause)
		n.fsm.growth.requestSnapshot()
	}
}

// rewrite stores the snapshot that the node started from again. The library takes
// none until it has applied an entry, which may need the follower's vote.
func (s *repairingSnapshots) rewrite() error {
	meta, current := s.opened.Load(), s.node.fsm.copyState()
	if meta == nil || current.Index() > meta.Index {
		return nil
	}
	sink, err := s.Create(meta.Version, meta.Index, meta.Term, meta.Configuration, meta.ConfigurationIndex, nil)
	if err != nil {
		return err
	}
	if _, err := sink.Write(current.Encode()); err != nil {
		return errors.Join(err, sink.Cancel())
	}
	return sink.Close()
}

// repairingLog replaces a damaged entry by a snapshot, if it has been applied.
type repairingLog struct {
	storage.Log
	node *Node
}

func (l repairingLog) GetLog(index uint64, e *raft.Log) error {
	n := l.node
	err := l.Log.GetLog(index, e)
	if !errors.Is(err, wire.ErrDamaged) || !n.hasStarted() || index > n.fsm.stats().Index {
		return err
	}
	n.libLog.Error("cannot read a log entry that a follower needs; writing a new snapshot", "error", err)
	n.fsm.growth.dropLog()
	return raft.ErrLogNotFound // the library then sends the snapshot
}

func (n *Node) hasStarted() bool {
	select {
	case <-n.started:
		return true
	default:
		return false
	}
}
