package storage

import (
	"encoding/binary"
	"errors"
	"io"
	"os"
	"path/filepath"
	"sync/atomic"
	"time"

	"github.com/hashicorp/go-hclog"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/fs"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/segment"
	"github.com/hashicorp/raft-wal/types"

	_ "github.com/go-dlm/dlm/backends/raftlock/internal/stdlog" // undoes a side effect of raft-wal
)

// segmentSize is the size of a log file. Each is allocated whole.
const segmentSize = 16 << 20

// segmentFiler remembers why a segment could not be created. raft-wal rotates
// in the background, and reports a full disk only as "segment sealed".
type segmentFiler struct {
	types.SegmentFiler
	failure atomic.Pointer[error]
}

func (f *segmentFiler) Create(info types.SegmentInfo) (types.SegmentWriter, error) {
	w, err := f.SegmentFiler.Create(info)
	if err != nil {
		f.failure.Store(&err)
	}
	return w, err
}

// explain replaces the error of an append by its cause.
func (f *segmentFiler) explain(err error) error {
	if cause := f.failure.Load(); cause != nil && errors.Is(err, wal.ErrSealed) {
		return *cause
	}
	return err
}

func (s *Store) openWAL(dir string, logger hclog.Logger) (*wal.WAL, *segmentFiler, error) {
	meta := new(metadb.BoltMetaDB)
	s.closers = append(s.closers, meta) // a failed wal.Open leaves it locked
	filer := &segmentFiler{SegmentFiler: segment.NewFiler(dir, fs.New())}
	if err := finishRotation(dir, meta, filer); err != nil {
		return nil, nil, err
	}
	w, err := wal.Open(dir,
		wal.WithMetaStore(meta), wal.WithSegmentFiler(filer), wal.WithSegmentSize(segmentSize), wal.WithLogger(logger))
	if err != nil {
		return nil, nil, err
	}
	s.closers = append(s.closers, w)
	return w, filer, nil
}

// finishRotation repairs a log whose node stopped after it had filled a segment
// and before it had recorded the next. raft-wal would refuse every append.
func finishRotation(dir string, meta types.MetaStore, filer types.SegmentFiler) error {
	state, err := meta.Load(dir)
	if err != nil || len(state.Segments) == 0 {
		return err
	}
	tail := &state.Segments[len(state.Segments)-1]
	w, err := filer.RecoverTail(*tail)
	if errors.Is(err, os.ErrNotExist) {
		return nil // wal.Open creates it
	}
	if err != nil {
		return err
	}
	defer w.Close()
	sealed, indexStart, err := w.Sealed()
	if err != nil || !sealed {
		return err
	}
	if torn, err := dropTornSeal(filepath.Join(dir, segment.FileName(*tail)), indexStart, w.LastIndex()+1-tail.BaseIndex); torn || err != nil {
		return err
	}
	tail.SealTime, tail.MaxIndex, tail.IndexStart = time.Now(), w.LastIndex(), indexStart
	state.Segments = append(state.Segments, types.SegmentInfo{
		ID: state.NextSegmentID, BaseIndex: tail.MaxIndex + 1, MinIndex: tail.MaxIndex + 1,
		SizeLimit: segmentSize, Codec: tail.Codec, CreateTime: time.Now(),
	})
	state.NextSegmentID++
	return meta.CommitState(state)
}

// dropTornSeal cuts off the index of a segment if the write that sealed it did
// not complete. That write is the first to exceed the allocated size, so it is
// the one that fails on a full disk. raft-wal would take the segment as sealed.
func dropTornSeal(path string, indexStart, entries uint64) (torn bool, err error) {
	// A frame header has the type in its first byte and the length in its last
	// four. The index frame has 4 bytes per entry, and is padded to 8.
	const headerSize = 8
	f, err := os.OpenFile(path, os.O_RDWR, 0)
	if err != nil {
		return false, err
	}
	defer f.Close()
	var index, commit [headerSize]byte
	start := int64(indexStart)
	if _, err := f.ReadAt(index[:], start-headerSize); err != nil {
		return false, err
	}
	length := int64(binary.LittleEndian.Uint32(index[4:]))
	_, err = f.ReadAt(commit[:], start+(length+7)&^7)
	if err != nil && !errors.Is(err, io.EOF) {
		return false, err
	}
	if err == nil && commit[0] == segment.FrameCommit && uint64(length) == 4*entries {
		return false, nil
	}
	return true, errors.Join(f.Truncate(start-headerSize), f.Sync())
}
