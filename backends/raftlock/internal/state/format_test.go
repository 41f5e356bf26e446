package state

import (
	"bytes"
	"errors"
	"flag"
	"os"
	"reflect"
	"slices"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
	"github.com/go-dlm/dlm/driver"
)

var update = flag.Bool("update", false, "write the golden files; only for a new format version")

// sampleEntry has a step of every kind.
func sampleEntry() *Entry {
	lapsing, reader := acquireOp("k", "lapsing"), acquireOp("k", "reader")
	lapsing.TicketLife, reader.Mode, reader.After, reader.Retry = 400*time.Millisecond, driver.Shared, 3, true
	first := driver.Request{Key: "k", Owner: "first", TTL: time.Minute}
	return &Entry{Term: 7, Time: time.Second, Limits: roomyLimits, Ops: []Op{
		{Kind: Initialize, Token: 1000},
		acquireOp("k", "first"), lapsing, reader,
		permitOp("p", "a", 2, 0), permitOp("p", "b", 3, 2), acquireAllOp("all", "x", "ключ"),
		{Kind: Extend, Request: first, Token: 1001},
		{Kind: Downgrade, Request: first, Token: 1001},
		releaseOp("p", "a", 1002),
		{Kind: ForceRelease, Request: driver.Request{Key: "x"}},
		{Kind: Restore, Token: 5000, Request: driver.Request{TTL: time.Second}},
	}}
}

func sampleMachine() *Machine {
	m := New()
	m.Apply(1, 7, sampleEntry())
	m.Apply(2, 7, &Entry{Term: 7, Time: 1500 * time.Millisecond, Limits: roomyLimits})
	return m
}

func checkGolden(t *testing.T, path string, got []byte) []byte {
	t.Helper()
	if *update {
		if err := os.WriteFile(path, got, 0o644); err != nil {
			t.Fatal(err)
		}
	}
	want, err := os.ReadFile(path)
	if err != nil || !bytes.Equal(got, want) {
		t.Fatalf("%s differs (%v); a changed layout or effect needs a new format version", path, err)
	}
	return want
}

func TestGoldenFiles(t *testing.T) {
	e, err := DecodeEntry(checkGolden(t, "testdata/entry.v1", sampleEntry().Encode()))
	if err != nil || !reflect.DeepEqual(e, sampleEntry()) {
		t.Errorf("decoded %+v, %v", e, err)
	}
	m, err := Load(checkGolden(t, "testdata/snapshot.v1", sampleMachine().Snapshot().Encode()))
	if err != nil {
		t.Fatal(err)
	}
	if want := (Stats{Index: 2, Locks: 3, Waiters: 2, Paused: 500 * time.Millisecond}); m.Stats() != want || m.table.LastToken != 5000 {
		t.Errorf("loaded %+v with token %d, want %+v with token 5000", m.Stats(), m.table.LastToken, want)
	}
}

func withChecksum(data []byte) []byte { return slices.Concat(data, wire.Checksum(data)) }

func withoutChecksum(data []byte) []byte { return data[:len(data)-4] }

func TestDamagedAndNewerDataIsRefused(t *testing.T) {
	checkRefusals(t, sampleEntry().Encode(), DecodeEntry)
	checkRefusals(t, sampleMachine().Snapshot().Encode(), Load)
}

func checkRefusals[T any](t *testing.T, data []byte, decode func([]byte) (T, error)) {
	for i := range data {
		flipped := slices.Clone(data)
		flipped[i] ^= 1
		for _, damaged := range [][]byte{flipped, data[:i]} {
			if _, err := decode(damaged); !errors.Is(err, wire.ErrDamaged) {
				t.Fatalf("damage at byte %d: %v", i, err)
			}
		}
	}
	data[4] = EntryVersion + 1
	if _, err := decode(withChecksum(withoutChecksum(data))); !errors.Is(err, wire.ErrVersion) {
		t.Errorf("a later version: %v", err)
	}
}

// Any entry that decodes can be applied, and leaves a state that can be loaded.
func FuzzEntry(f *testing.F) {
	f.Add(withoutChecksum(sampleEntry().Encode()))
	f.Fuzz(func(t *testing.T, data []byte) {
		e, err := DecodeEntry(withChecksum(data))
		if err != nil {
			return
		}
		for _, m := range []*Machine{New(), sampleMachine()} {
			m.Apply(3, e.Term, e)
			checkReloads(t, m)
		}
	})
}

func FuzzSnapshot(f *testing.F) {
	f.Add(withoutChecksum(sampleMachine().Snapshot().Encode()))
	f.Fuzz(func(t *testing.T, data []byte) {
		if m, err := Load(withChecksum(data)); err == nil {
			checkReloads(t, m)
			m.Apply(3, 7, sampleEntry())
		}
	})
}

func checkReloads(t *testing.T, m *Machine) {
	data := m.Snapshot().Encode()
	if loaded, err := Load(data); err != nil || !bytes.Equal(loaded.Snapshot().Encode(), data) {
		t.Errorf("the state does not survive a snapshot: %v", err)
	}
}
