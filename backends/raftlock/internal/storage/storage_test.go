package storage

import (
	"bytes"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

func open(t *testing.T, dir string) *Store {
	t.Helper()
	s, err := Open(dir, hclog.NewNullLogger())
	must(t, err)
	t.Cleanup(func() { s.Close() })
	return s
}

func payload(index, term uint64) []byte {
	return fmt.Appendf(nil, "<entry %d of term %d>", index, term)
}

func appendEntries(t *testing.T, s *Store, from, to, term uint64) {
	t.Helper()
	must(t, s.Log.SetUint64([]byte("CurrentTerm"), term))
	for i := from; i <= to; i++ {
		must(t, s.Log.StoreLog(&raft.Log{Index: i, Term: term, Data: payload(i, term)}))
	}
}

func wantEntries(t *testing.T, s *Store, from, to, term uint64) {
	t.Helper()
	for i := from; i <= to; i++ {
		var e raft.Log
		if err := s.Log.GetLog(i, &e); err != nil || !bytes.Equal(e.Data, payload(i, term)) {
			t.Fatalf("entry %d is %q, %v", i, e.Data, err)
		}
	}
}

func writeSnapshot(t *testing.T, s *Store, index uint64) {
	t.Helper()
	sink, err := s.Snapshots.Create(1, index, 1, raft.Configuration{}, 1, nil)
	must(t, err)
	_, err = sink.Write([]byte("<snapshot>"))
	must(t, errors.Join(err, sink.Close()))
}

// A leader change truncates logs. raft-wal v0.4.0 could not read them after a restart.
func TestRestartAfterTailTruncation(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir)
	appendEntries(t, s, 1, 10, 1)
	must(t, errors.Join(s.Log.DeleteRange(6, 10), s.Close()))
	s = open(t, dir)
	appendEntries(t, s, 6, 8, 2)
	must(t, s.Close())
	s = open(t, dir)
	wantEntries(t, s, 1, 5, 1)
	wantEntries(t, s, 6, 8, 2)
	if err := s.Log.GetLog(9, new(raft.Log)); !errors.Is(err, raft.ErrLogNotFound) {
		t.Errorf("reading a truncated entry: %v", err)
	}
}

// Rotation and truncation both seal a segment, and then record that.
func TestRestartBeforeSealIsRecorded(t *testing.T) {
	fill := func(l Log) error { return l.StoreLog(&raft.Log{Index: 4, Term: 1, Data: make([]byte, segmentSize)}) }
	for name, c := range map[string]struct {
		seal      func(Log) error
		unwritten int64 // bytes at the end of the segment
		next      uint64
	}{
		"Rotation":   {fill, 0, 5},
		"FullDisk":   {fill, 20, 4},
		"Truncation": {func(l Log) error { return l.DeleteRange(3, 3) }, 0, 4},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s := open(t, dir)
			appendEntries(t, s, 1, 3, 1)
			revertMeta, revertEnd := remember(t, dir, "log/wal-meta.db"), remember(t, dir, "log-end")
			must(t, errors.Join(c.seal(s.Log), s.Close(), revertMeta(), revertEnd()))
			segments := glob(t, dir, "log/*.wal")
			for _, next := range segments[1:] {
				must(t, os.Remove(next))
			}
			info, err := os.Stat(segments[0])
			must(t, err)
			must(t, os.Truncate(segments[0], info.Size()-c.unwritten))
			s = open(t, dir)
			appendEntries(t, s, c.next, 6, 1)
			must(t, s.Close())
			s = open(t, dir)
			wantEntries(t, s, 1, 3, 1)
			wantEntries(t, s, c.next, 6, 1)
		})
	}
}

func remember(t *testing.T, dir, name string) (revert func() error) {
	path := filepath.Join(dir, name)
	data, err := os.ReadFile(path)
	must(t, err)
	return func() error { return os.WriteFile(path, data, 0o600) }
}

func TestRestartDuringSnapshotInstallation(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir)
	appendEntries(t, s, 1, 3, 1)
	writeSnapshot(t, s, 100)
	must(t, s.Close())
	s = open(t, dir)
	appendEntries(t, s, 101, 102, 1)
	must(t, s.Close())
	wantEntries(t, open(t, dir), 101, 102, 1)
}

func glob(t *testing.T, dir, pattern string) []string {
	t.Helper()
	paths, err := filepath.Glob(filepath.Join(dir, pattern))
	if err != nil || len(paths) == 0 {
		t.Fatalf("no file matches %s: %v", pattern, err)
	}
	return paths
}

// overwrite damages each occurrence of a text near the start of a file.
func overwrite(old, with string) func(path string) error {
	return func(path string) error {
		f, err := os.OpenFile(path, os.O_RDWR, 0)
		if err != nil {
			return err
		}
		head := make([]byte, 1<<18)
		n, _ := f.Read(head)
		_, err = f.WriteAt(bytes.ReplaceAll(head[:n], []byte(old), []byte(with)), 0)
		return errors.Join(err, f.Close())
	}
}

func TestDamageIsRefused(t *testing.T) {
	for name, c := range map[string]struct {
		file   string
		damage func(path string) error
	}{
		"MiddleEntry":      {"log/*.wal", overwrite("<entry 7", "<entry 0")},
		"LastEntry":        {"log/*.wal", overwrite("<entry 9", "<entry 0")},
		"ShortSegment":     {"log/*.wal", func(p string) error { return os.Truncate(p, 500) }},
		"MissingSegment":   {"log/*.wal", os.Remove},
		"MissingLog":       {"log", os.RemoveAll},
		"Term":             {"log/wal-meta.db", overwrite("DLMV\x01\x011", "DLMV\x01\x012")},
		"MissingWatermark": {"log-end", os.Remove},
		"Watermark":        {"log-end", overwrite("\x09", "\x08")},
		"MissingIdentity":  {"node.db", os.Remove},
		"Identity":         {"node.db", overwrite("DLMN\x01\x10", "DLMN\x01\x11")},
		"Snapshot":         {"snapshots/*/state.bin", overwrite("snap", "SNAP")},
		"SnapshotIndex":    {"snapshots/*/meta.json", overwrite(`"Index":4`, `"Index":6`)},
		"MissingSnapshot":  {"snapshots", os.RemoveAll},
	} {
		t.Run(name, func(t *testing.T) {
			dir := t.TempDir()
			s := open(t, dir)
			appendEntries(t, s, 1, 9, 1)
			writeSnapshot(t, s, 4)
			must(t, errors.Join(s.Log.DeleteRange(1, 3), s.Close(), c.damage(glob(t, dir, c.file)[0])))
			for range 2 { // the first attempt must not hide the damage
				if _, err := Open(dir, hclog.NewNullLogger()); !errors.Is(err, wire.ErrDamaged) {
					t.Fatalf("got error %v, want damaged data", err)
				}
			}
		})
	}
}

func TestDirectoryIsLocked(t *testing.T) {
	dir := t.TempDir()
	open(t, dir)
	if _, err := Open(dir, hclog.NewNullLogger()); err == nil || !strings.Contains(err.Error(), "in use") {
		t.Errorf("second Open: %v", err)
	}
}

func TestGoldenRecords(t *testing.T) {
	dir := t.TempDir()
	s := open(t, dir)
	appendEntries(t, s, 1, 2, 3)
	raw := s.Log.(*checkedLog).WAL
	var entry raft.Log
	term, termErr := raw.Get([]byte("CurrentTerm"))
	end, endErr := os.ReadFile(filepath.Join(dir, "log-end"))
	want, err := os.ReadFile("testdata/records.v1")
	must(t, errors.Join(err, termErr, endErr, raw.GetLog(2, &entry)))
	id := Identity{Node: "node", Cluster: Cluster{ID: "cluster", TokenFloor: 5, GrantDelay: time.Second}}
	var got strings.Builder
	for _, record := range [][]byte{identityFormat.Encode(id.layout), term, end, entry.Extensions} {
		got.WriteString(hex.EncodeToString(record) + "\n")
	}
	if got.String() != string(want) {
		t.Errorf("identity, term, watermark and entry checksum are\n%swant\n%s", got.String(), want)
	}
}
