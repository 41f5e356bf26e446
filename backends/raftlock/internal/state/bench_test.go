package state

import (
	"fmt"
	"runtime"
	"sync"
	"testing"
	"time"
)

// BenchmarkWaiters measures calls on one key while its queue keeps its length.
func BenchmarkWaiters(b *testing.B) {
	owner := func(i int) string { return fmt.Sprint("owner", i) }
	requeue := func(s *stepper, i int) {
		again := acquireOp("k", owner(i))
		again.After = s.endings + 1
		s.apply(releaseOp("k", owner(i), 0), again)
	}
	for _, call := range []struct {
		name string
		run  func(s *stepper, i, waiters int)
	}{
		{"Refresh", func(s *stepper, i, n int) { s.apply(acquireOp("k", owner(1+i%n))) }},
		{"HandOver", func(s *stepper, i, n int) { requeue(s, i%(n+1)) }},
		{"WithdrawFromMiddle", func(s *stepper, i, n int) { requeue(s, n/2+1+i%(n/2)) }},
	} {
		for _, waiters := range []int{1000, 10_000} {
			b.Run(fmt.Sprint(call.name, "/", waiters), func(b *testing.B) {
				s := newStepper()
				for i := range waiters + 1 {
					s.apply(acquireOp("k", owner(i)))
				}
				for i := 0; b.Loop(); i++ {
					s.at += time.Nanosecond
					call.run(s, i, waiters)
				}
				if got := s.Stats().Waiters; got != waiters {
					b.Fatalf("%d waiters are left", got)
				}
			})
		}
	}
}

// BenchmarkLocks measures the work that depends on the number of held locks. Its
// figures are for one lock, so they are equal at all sizes unless a cost grows faster.
func BenchmarkLocks(b *testing.B) {
	for _, locks := range []int{10_000, 100_000, 1_000_000} {
		b.Run(fmt.Sprint(locks), func(b *testing.B) {
			for b.Loop() {
				measureLocks(b, locks)
			}
		})
	}
}

func measureLocks(b *testing.B, locks int) {
	const perEntry = 100
	m, limits, index := New(), Limits{TTL: time.Hour, Locks: locks}, uint64(0)
	timed := func(name string, f func()) {
		start := time.Now()
		f()
		b.ReportMetric(float64(time.Since(start))/float64(locks), name+"-ns/lock")
	}
	applyAll := func(kind Kind) {
		for first := 0; first < locks; first += perEntry {
			index++
			e := &Entry{Time: time.Duration(index), Limits: limits, Ops: make([]Op, perEntry)}
			for i := range e.Ops {
				op := acquireOp(fmt.Sprintf("orders/%09d", first+i), fmt.Sprintf("worker.example:12345/%026d", first+i))
				op.Kind, op.Token, op.Manager, op.Party = kind, int64(first+i+1), fmt.Sprintf("%26d", 0), fmt.Sprintf("%32d", i)
				e.Ops[i] = op
			}
			if err := m.Apply(index, 0, e).Results[0].Err; err != nil {
				b.Fatal(err)
			}
		}
	}
	timed("acquire", func() { applyAll(Acquire) })
	timed("renew", func() { applyAll(Extend) })
	var mem runtime.MemStats
	runtime.GC()
	runtime.ReadMemStats(&mem)
	b.ReportMetric(float64(mem.HeapAlloc)/float64(locks), "live-B/lock")
	var s *Snapshot
	var data []byte
	var pending *PendingSnapshot
	timed("pause", func() { pending = m.StartSnapshot(new(sync.Mutex)) })
	timed("copy", func() { s = pending.Finish() })
	timed("encode", func() { data = s.Encode() })
	timed("expire", func() { m.Apply(index+1, 0, &Entry{Time: 2 * time.Hour, Limits: limits}) })
	timed("load", func() {
		if loaded, err := Load(data); err != nil || loaded.Stats().Locks != locks {
			b.Fatal("the snapshot lacks locks:", err)
		}
	})
}
