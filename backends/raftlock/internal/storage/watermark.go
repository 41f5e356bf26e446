package storage

import (
	"bytes"
	"encoding/binary"
	"io"
	"os"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

// watermark is a file with an index that the log is known to reach. raft-wal
// takes damage in its last segment for an interrupted write, and silently drops
// all entries from there on. Those may be acknowledged grants.
type watermark struct{ *os.File }

func openWatermark(path string) (watermark, error) {
	f, err := os.OpenFile(path, os.O_RDWR|os.O_CREATE, 0o600)
	return watermark{f}, err
}

// load returns the index. It initializes a new file.
func (w watermark) load() (uint64, error) {
	data, err := io.ReadAll(w)
	switch {
	case err != nil:
		return 0, err
	case len(data) == 0:
		return 0, w.lower(0)
	case len(data) < 8 || !bytes.Equal(data[8:], wire.Checksum(data[:8])):
		return 0, damagedf("%s has a wrong checksum", watermarkName)
	}
	return binary.BigEndian.Uint64(data), nil
}

// raise follows an append. It needs no sync: the previous value is still true.
func (w watermark) raise(index uint64) error {
	data := binary.BigEndian.AppendUint64(nil, index)
	_, err := w.WriteAt(append(data, wire.Checksum(data)...), 0)
	return err
}

// lower precedes a truncation.
func (w watermark) lower(index uint64) error {
	if err := w.raise(index); err != nil {
		return err
	}
	return w.Sync()
}
