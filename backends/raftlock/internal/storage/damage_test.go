package storage

import (
	"bytes"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"math/rand/v2"
	"os"
	"path/filepath"
	"slices"
	"testing"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"go.etcd.io/bbolt"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
	"github.com/go-dlm/dlm/internal/longtest"
)

// files is the content of a directory by relative path, without unused space in segments.
type files map[string][]byte

func readFiles(t *testing.T, dir string) files {
	all := make(files)
	must(t, fs.WalkDir(os.DirFS(dir), ".", func(name string, e fs.DirEntry, err error) error {
		if err != nil || e.IsDir() {
			return err
		}
		f, err := os.Open(filepath.Join(dir, name))
		must(t, err)
		defer f.Close()
		limit := int64(1 << 20)
		if filepath.Ext(name) == ".wal" {
			limit = 1024
		}
		all[name], err = io.ReadAll(io.LimitReader(f, limit))
		return err
	}))
	return all
}

func (all files) write(t *testing.T, dir string) {
	must(t, os.RemoveAll(dir))
	for name, data := range all {
		path := filepath.Join(dir, name)
		must(t, errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path, data, 0o600)))
	}
}

// usedDirectory has a cluster, a vote, a snapshot and a log.
func usedDirectory(t *testing.T) files {
	dir := t.TempDir()
	s := open(t, dir)
	must(t, s.SaveIdentity(Identity{Node: s.Identity.Node, Cluster: Cluster{ID: "cluster"}}))
	appendEntries(t, s, 1, 9, 2)
	conf := raft.Configuration{Servers: []raft.Server{{ID: "aa", Address: "aa n1 host:1"}, {ID: "bb", Address: "bb n2 host:2"}}}
	sink, err := s.Snapshots.Create(1, 4, 2, conf, 1, nil)
	must(t, err)
	_, err = sink.Write([]byte("<snapshot>"))
	must(t, errors.Join(err, sink.Close(), s.Log.DeleteRange(1, 4)))
	must(t, errors.Join(s.Log.SetUint64([]byte(voteTermKey), 2), s.Log.Set([]byte(voteKey), []byte("bb")), s.Close()))
	return readFiles(t, dir)
}

// content opens a directory, and returns all that a node acts on.
func content(dir string) (string, error) {
	s, err := Open(dir, hclog.NewNullLogger())
	if err != nil {
		return "", err
	}
	defer s.Close()
	var text bytes.Buffer
	fmt.Fprintln(&text, s.Identity)
	for _, key := range []string{termKey, voteTermKey, voteKey} {
		value, err := s.Log.Get([]byte(key))
		fmt.Fprintln(&text, string(value), err)
	}
	last, _ := s.Log.LastIndex()
	for i := uint64(5); i <= last; i++ {
		var e raft.Log
		fmt.Fprintln(&text, s.Log.GetLog(i, &e), e.Term, string(e.Data))
	}
	list, err := s.Snapshots.List()
	for _, meta := range list {
		fmt.Fprintln(&text, meta.Index, meta.Term, meta.Size, meta.Configuration)
	}
	return text.String(), errors.Join(err, s.Log.SetUint64([]byte(termKey), 3))
}

// The long form flips a bit in each byte that is in use.
func TestDamageIsRefusedOrHarmless(t *testing.T) {
	t.Parallel()
	intact, dir := usedDirectory(t), t.TempDir()
	intact.write(t, dir)
	want, err := content(dir)
	must(t, err)
	for name, data := range intact {
		check := func(what string, damaged []byte) {
			intact.write(t, dir)
			if path := filepath.Join(dir, name); damaged == nil {
				must(t, os.Remove(path))
			} else {
				must(t, os.WriteFile(path, damaged, 0o600))
			}
			if got, err := content(dir); !errors.Is(err, wire.ErrDamaged) && (err != nil || got != want) {
				t.Errorf("%s, %s: got error %v and\n%s", name, what, err, got)
			}
		}
		check("removed", nil)
		for _, size := range []int{0, len(data) / 4, len(data) / 2} {
			check(fmt.Sprint("cut to ", size), data[:size])
		}
		rnd, used := rand.New(rand.NewPCG(1, 0)), usedOffsets(data)
		rnd.Shuffle(len(used), func(i, j int) { used[i], used[j] = used[j], used[i] })
		used = used[:min(len(used), longtest.Pick(12, len(used)))]
		if filepath.Ext(name) == ".db" {
			used = append(used, boltTxOffset, os.Getpagesize()+boltTxOffset)
		}
		for _, i := range used {
			flipped, bit := slices.Clone(data), rnd.IntN(8)
			flipped[i] ^= 1 << bit
			check(fmt.Sprintf("bit %d of byte %d", bit, i), flipped)
		}
	}
}

// usedOffsets leaves out long runs of zeros.
func usedOffsets(data []byte) (offsets []int) {
	for i := range data {
		if len(bytes.Trim(data[max(i-8, 0):i+1], "\x00")) > 0 {
			offsets = append(offsets, i)
		}
	}
	return offsets
}

func TestReadingChangesNothing(t *testing.T) {
	t.Parallel()
	want, dir := usedDirectory(t), t.TempDir()
	want["snapshots/2-9-1.tmp/state.bin"], want["log/00000000000000000001-00000000000000ff.wal"] = []byte("unfinished"), []byte("replaced")
	want[identityName][boltTxOffset] ^= 1 // a backup does not need the identity
	want.write(t, dir)
	s, snapshot, err := OpenReadOnly(dir)
	must(t, err)
	wantEntries(t, s, 5, 9, 2)
	must(t, s.Close())
	if got := readFiles(t, dir); fmt.Sprint(got) != fmt.Sprint(want) || string(snapshot) != "<snapshot>" {
		t.Errorf("the files have changed, or the snapshot is %q", snapshot)
	}
}

func TestRunningNodeCannotBeRead(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	open(t, dir)
	if _, _, err := OpenReadOnly(dir); !errors.Is(err, ErrInUse) {
		t.Errorf("got error %v", err)
	}
}

// Each case is what a full disk or a crash leaves at one step of the first start.
func TestInterruptedFirstStart(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	db, err := openBolt(filepath.Join(dir, identityName), false)
	must(t, err)
	must(t, db.Close())
	blank := readFiles(t, dir)[identityName]
	must(t, open(t, dir).Close())
	meta := readFiles(t, dir)[walMetaName]
	const segment = "log/00000000000000000001-0000000000000000.wal"
	for name, left := range map[string]files{
		"EmptyIdentity":   {identityName: {}},
		"OnePage":         {identityName: blank[:len(blank)/4]},
		"TwoPages":        {identityName: blank[:len(blank)/2]},
		"ThreePages":      {identityName: blank[:len(blank)/4*3]},
		"ZeroedIdentity":  {identityName: make([]byte, len(blank))},
		"EmptyWatermark":  {identityName: blank, watermarkName: {}},
		"UnfinishedMeta":  {identityName: blank, watermarkName: {}, walMetaName + ".tmp": blank[:100]},
		"NoSegment":       {identityName: blank, watermarkName: {}, walMetaName: meta},
		"UnallocatedFile": {identityName: blank, watermarkName: {}, walMetaName: meta, segment: {}},
	} {
		t.Run(name, func(t *testing.T) {
			left.write(t, dir)
			s := open(t, dir)
			appendEntries(t, s, 1, 2, 1)
			must(t, s.Close())
			wantEntries(t, open(t, dir), 1, 2, 1)
		})
	}
}

func TestInterruptedBootstrap(t *testing.T) {
	t.Parallel()
	for term, wantUsed := range map[uint64]bool{1: false, 2: true} { // term 2 has had an election
		dir := t.TempDir()
		s := open(t, dir)
		must(t, errors.Join(s.Log.SetUint64([]byte(termKey), term), s.Close()))
		s = open(t, dir)
		if used, err := raft.HasExistingState(s.Log, s.Log, s.Snapshots); used != wantUsed || err != nil {
			t.Errorf("term %d: used is %v, %v", term, used, err)
		}
	}
}

func TestLostSnapshotOfAnEmptyLog(t *testing.T) {
	t.Parallel()
	dir := t.TempDir()
	s := open(t, dir)
	appendEntries(t, s, 1, 3, 2)
	writeSnapshot(t, s, 3)
	must(t, errors.Join(s.Log.DeleteRange(1, 3), s.Close(), os.RemoveAll(filepath.Join(dir, snapshotsName))))
	if _, err := Open(dir, hclog.NewNullLogger()); !errors.Is(err, wire.ErrDamaged) {
		t.Errorf("got error %v, want damaged data", err)
	}
}

// The list of segments can outgrow a page, and shrink again.
func TestReadBoltAgreesWithBbolt(t *testing.T) {
	t.Parallel()
	path := filepath.Join(t.TempDir(), "db")
	db, err := openBolt(path, false)
	must(t, err)
	defer db.Close()
	db.NoSync = true
	rnd := rand.New(rand.NewPCG(1, 0))
	for i := range 200 {
		name, value := []byte{byte(1 + i%2)}, bytes.Repeat([]byte{byte(i)}, rnd.IntN(1<<rnd.IntN(16)))
		must(t, db.Update(func(tx *bbolt.Tx) error {
			b, err := tx.CreateBucketIfNotExists(name)
			must(t, err)
			return b.Put(name, value)
		}))
		if buckets, err := readBolt(path); err != nil || !bytes.Equal(buckets[string(name)][string(name)], value) {
			t.Fatalf("write %d, of %d bytes: %v", i, len(value), err)
		}
	}
}
