package raftlock

import (
	"crypto/rand"
	"fmt"
	"runtime"
	"sync"
	"testing"
)

// BenchmarkMemory reports the memory of a durable node that holds 100,000 locks
// and has written a snapshot: the live heap, and all that the process has
// obtained from the system. Run it alone, with -benchtime 1x.
func BenchmarkMemory(b *testing.B) {
	const callers, locks = 100, 100_000
	for b.Loop() {
		n := startOnDisk(b, Config{Dir: b.TempDir()})
		waitReady(b, n)
		backend := backendOn(b, n)
		var calls sync.WaitGroup
		for caller := range callers {
			calls.Go(func() {
				for i := range locks / callers {
					req := request(fmt.Sprintf("orders/%08d/%08d", caller, i), "worker.example:12345/"+rand.Text())
					req.Manager, req.Party = rand.Text(), rand.Text()
					if _, err := backend.Acquire(b.Context(), req); err != nil {
						b.Error(err)
						return
					}
				}
			})
		}
		calls.Wait()
		must(b, n.raft.Snapshot().Error())
		var mem runtime.MemStats
		runtime.GC()
		runtime.ReadMemStats(&mem)
		b.ReportMetric(float64(n.Stats().Locks), "locks")
		b.ReportMetric(float64(mem.HeapAlloc)/1e6, "live-MB")
		b.ReportMetric(float64(mem.Sys)/1e6, "peak-MB")
		must(b, n.Close())
	}
}
