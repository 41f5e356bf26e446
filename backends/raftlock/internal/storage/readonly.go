package storage

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"runtime/debug"

	"github.com/hashicorp/go-hclog"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

var errReadOnly = errors.New("the directory is open for reading")

// OpenReadOnly verifies and locks the directory of a stopped node, and changes
// nothing in it. It returns the data of the latest snapshot, or nil. The store
// has no Snapshots, and no Identity if that is damaged.
func OpenReadOnly(dir string) (s *Store, snapshot []byte, err error) {
	s = new(Store)
	if snapshot, err = s.openReadOnly(dir); err != nil {
		return nil, nil, errors.Join(err, s.Close())
	}
	return s, snapshot, nil
}

func (s *Store) openReadOnly(dir string) (snapshot []byte, err error) {
	defer recoverDamage(&err, logName)
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true))
	if _, err := os.Stat(filepath.Join(dir, logName)); err != nil {
		return nil, fmt.Errorf("it holds no node's data: %w", err)
	}
	if s.Identity, err = ReadIdentity(dir); err != nil && !errors.Is(err, wire.ErrDamaged) {
		return nil, err
	}
	if err := requireFiles(dir, watermarkName, walMetaName); err != nil {
		return nil, err
	}
	lock, err := openBolt(filepath.Join(dir, walMetaName), true) // a running node locks this file too
	if err != nil {
		return nil, err
	}
	s.closers = append(s.closers, lock)
	meta, err := readWALMeta(dir)
	if err != nil {
		return nil, err
	}
	snapshots := &snapshotStore{dir: filepath.Join(dir, snapshotsName)}
	list, err := snapshots.List()
	var snapshotIndex uint64
	if len(list) > 0 {
		snapshotIndex = list[0].Index
		snapshot, err = os.ReadFile(filepath.Join(snapshots.dir, list[0].ID, snapshotDataName))
	}
	if err != nil {
		return nil, err
	}
	return snapshot, s.readLog(dir, meta, snapshotIndex)
}

func (s *Store) readLog(dir string, meta *walMeta, snapshotIndex uint64) error {
	end, err := os.Open(filepath.Join(dir, watermarkName))
	if err != nil {
		return err
	}
	s.closers = append(s.closers, end)
	logDir := filepath.Join(dir, logName)
	w, err := wal.Open(logDir, wal.WithMetaStore(meta), wal.WithLogger(hclog.NewNullLogger()),
		wal.WithSegmentFiler(segment.NewFiler(logDir, readOnlyFS{fs.New()})))
	if err != nil {
		return explainOpen(err)
	}
	l := &checkedLog{WAL: w, end: watermark{end}}
	s.Log, s.closers = l, append(s.closers, w)
	return l.verify(snapshotIndex)
}

// readOnlyFS keeps raft-wal from changing files while it opens a log.
type readOnlyFS struct{ types.VFS }

// Create stands in for a last segment that the node had not yet created.
func (readOnlyFS) Create(_, _ string, _ uint64) (types.WritableFile, error) {
	return os.Open(os.DevNull)
}

func (readOnlyFS) Delete(_, _ string) error { return errReadOnly }

func (readOnlyFS) OpenWriter(dir, name string) (types.WritableFile, error) {
	return os.Open(filepath.Join(dir, name))
}
