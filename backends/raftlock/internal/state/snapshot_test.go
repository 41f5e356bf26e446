package state

import (
	"bytes"
	"fmt"
	"math/rand/v2"
	"runtime"
	"sync"
	"testing"
	"time"
)

// Overlapping snapshots are finished up to 60 random entries after their start.
func TestSnapshotIgnoresLaterEntries(t *testing.T) {
	t.Parallel()
	type started struct {
		pending *PendingSnapshot
		want    []byte
	}
	for seed := range uint64(12) {
		rnd, s, finishAt := rand.New(rand.NewPCG(seed, 1)), newStepper(), make(map[int][]started)
		for step := range 500 {
			s.at += time.Duration(rnd.IntN(3)) * 100 * time.Millisecond
			op := randomOp(rnd, s.Machine, step)
			for tries := 0; seed%2 == 0 && op.Limit < 2 && tries < 20; tries++ { // resizes are rare otherwise
				op = randomOp(rnd, s.Machine, step)
			}
			s.apply(op)
			for _, earlier := range finishAt[step] {
				if got := earlier.pending.Finish(); !bytes.Equal(got.Encode(), earlier.want) {
					t.Fatalf("seed %d: the snapshot of entry %d has changed by entry %d: %+v", seed, got.index, s.index, got.records)
				}
			}
			later := step + 1 + rnd.IntN(60)
			finishAt[later] = append(finishAt[later], started{s.StartSnapshot(new(sync.Mutex)), s.Snapshot().Encode()})
		}
	}
}

func TestOutstandingIsTheLastGrant(t *testing.T) {
	t.Parallel()
	rnd, s := rand.New(rand.NewPCG(1, 2)), newStepper()
	for step := range 1000 {
		s.at += time.Duration(rnd.IntN(9)) * 100 * time.Millisecond
		s.apply(randomOp(rnd, s.Machine, step))
		want := s.Stats().Paused
		for _, key := range s.Query(Query{Limit: 100}) {
			for _, h := range key.Holders {
				want = max(want, h.Remaining)
			}
		}
		if _, got := s.Outstanding(); got != want {
			t.Fatalf("step %d: leases last for %v, want %v", step, got, want)
		}
	}
}

func allocatedBytes(f func()) uint64 {
	var before, after runtime.MemStats
	runtime.ReadMemStats(&before)
	f()
	runtime.ReadMemStats(&after)
	return after.TotalAlloc - before.TotalAlloc
}

// A record has 120 bytes. The test is not parallel, because it counts all allocations.
func TestAllocationsPerLock(t *testing.T) {
	const locks = 10_000
	s := newStepper()
	s.bounds.Locks = locks
	for i := range locks {
		s.apply(acquireOp(fmt.Sprint("k", i), "o"))
	}
	data := s.Snapshot().Encode()
	for _, tt := range []struct {
		name  string
		run   func()
		limit uint64
	}{
		{"Outstanding", func() { s.Outstanding() }, 0},
		{"StartSnapshot", func() { s.StartSnapshot(new(sync.Mutex)).Cancel() }, 20},
		{"DecodeSnapshot", func() { _, _ = DecodeSnapshot(data) }, 2 * 120},
	} {
		if got := allocatedBytes(tt.run) / locks; got > tt.limit {
			t.Errorf("%s allocates %d bytes for each of %d locks, want at most %d", tt.name, got, s.Stats().Locks, tt.limit)
		}
	}
}
