package storage

import (
	"bytes"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"syscall"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

var voteFormat = wire.Format{Name: "term or vote record", Magic: "DLMV", Version: 1}

// checkedLog adds what raft-wal lacks: checksums that are verified on reads, and
// a watermark that reveals lost entries.
type checkedLog struct {
	*wal.WAL
	filer *segmentFiler
	end   watermark

	snapshots *snapshotStore
}

func (s *Store) openLog(dir string, snapshots *snapshotStore, logger hclog.Logger) error {
	if _, err := readWALMeta(dir); err != nil {
		return err
	}
	end, err := openWatermark(filepath.Join(dir, watermarkName))
	if err != nil {
		return err
	}
	s.closers = append(s.closers, end)
	l := &checkedLog{end: end, snapshots: snapshots}
	if l.WAL, l.filer, err = s.openWAL(filepath.Join(dir, logName), logger); err != nil {
		return explainOpen(err)
	}
	s.Log = l
	snapshotIndex := snapshots.latestIndex()
	if err := l.verify(snapshotIndex); err != nil {
		return err
	}
	if last, err := l.LastIndex(); err != nil || last == 0 || last >= snapshotIndex {
		return err
	}
	// The node stopped between installing a snapshot and dropping its old log.
	return l.DeleteRange(0, snapshotIndex)
}

// explainOpen marks an error of raft-wal as damage, unless the system caused it.
func explainOpen(err error) error {
	if _, system := errors.AsType[syscall.Errno](err); system && !errors.Is(err, os.ErrNotExist) {
		return err
	}
	return damagedf("%s: %v", logName, err)
}

// verify checks that the snapshot and the log hold all that was acknowledged.
func (l *checkedLog) verify(snapshotIndex uint64) error {
	first, firstErr := l.FirstIndex()
	last, lastErr := l.LastIndex()
	end, endErr := l.end.load()
	term, termErr := l.GetUint64([]byte(termKey))
	switch err := errors.Join(firstErr, lastErr, endErr, termErr); {
	case err != nil:
		return err
	case max(last, snapshotIndex) < end:
		return damagedf("the log ends at entry %d, but entry %d had been written", last, end)
	case last == 0:
		return nil
	case first > snapshotIndex+1:
		return damagedf("no snapshot covers the entries before %d", first)
	case last < snapshotIndex:
		return nil // the snapshot replaces the log
	}
	var entry raft.Log
	for i := first; i <= last; i++ {
		if err := l.GetLog(i, &entry); errors.Is(err, raft.ErrLogNotFound) {
			return damagedf("log entry %d is missing", i)
		} else if err != nil {
			return err
		}
	}
	if term < entry.Term {
		return damagedf("the stored term %d is older than the log's, %d", term, entry.Term)
	}
	return nil
}

func entryChecksum(e *raft.Log) []byte {
	header := wire.Append(nil, func(c *wire.Codec) {
		wire.Int(c, &e.Index)
		wire.Int(c, &e.Term)
		wire.Int(c, &e.Type)
	})
	return wire.Checksum(header, e.Data)
}

func (l *checkedLog) GetLog(index uint64, e *raft.Log) (err error) {
	defer recoverDamage(&err, logName)
	switch err := l.WAL.GetLog(index, e); {
	case err == nil:
	case errors.Is(err, raft.ErrLogNotFound) || !l.contains(index):
		// A concurrent truncation can close the file under a reader.
		return raft.ErrLogNotFound
	default:
		return damagedf("log entry %d: %v", index, err)
	}
	if e.Index != index || !bytes.Equal(e.Extensions, entryChecksum(e)) {
		return damagedf("log entry %d has a wrong checksum", index)
	}
	e.Extensions = nil
	return nil
}

func (l *checkedLog) contains(index uint64) bool {
	first, _ := l.FirstIndex() // 0 if the log is closed
	last, _ := l.LastIndex()
	return first <= index && index <= last
}

func (l *checkedLog) StoreLog(e *raft.Log) error { return l.StoreLogs([]*raft.Log{e}) }

func (l *checkedLog) StoreLogs(entries []*raft.Log) error {
	if len(entries) == 0 {
		return nil
	}
	summed := make([]*raft.Log, len(entries))
	for i, e := range entries {
		summed[i] = new(*e)
		summed[i].Extensions = entryChecksum(e)
	}
	if err := l.WAL.StoreLogs(summed); err != nil {
		return fmt.Errorf("append to the log: %w", l.filer.explain(err))
	}
	return l.end.raise(entries[len(entries)-1].Index)
}

func (l *checkedLog) DeleteRange(from, to uint64) error {
	last, err := l.LastIndex()
	if err == nil && to >= last && from <= last {
		// Of an empty log, the watermark still reveals a lost snapshot.
		err = l.end.lower(max(max(from, 1)-1, min(l.snapshots.latestIndex(), last)))
	}
	if err != nil {
		return err
	}
	return l.WAL.DeleteRange(from, to)
}

func (l *checkedLog) Set(key, value []byte) (err error) {
	defer recoverDamage(&err, metadb.FileName)
	return l.WAL.Set(key, voteFormat.Encode(func(c *wire.Codec) { wire.String(c, new(string(value))) }))
}

func (l *checkedLog) Get(key []byte) ([]byte, error) {
	data, err := l.WAL.Get(key)
	if err != nil || len(data) == 0 {
		return nil, err
	}
	var value string
	err = voteFormat.Decode(data, func(c *wire.Codec) { wire.String(c, &value) })
	return []byte(value), err
}

func (l *checkedLog) SetUint64(key []byte, value uint64) error {
	return l.Set(key, strconv.AppendUint(nil, value, 10))
}

func (l *checkedLog) GetUint64(key []byte) (uint64, error) {
	text, err := l.Get(key)
	if err != nil || text == nil {
		return 0, err
	}
	return strconv.ParseUint(string(text), 10, 64)
}
