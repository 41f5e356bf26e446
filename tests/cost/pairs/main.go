// Command pairs measures what acquiring and releasing a lock costs, for package cost.
//
//	pairs URL
//
// For each number on standard input, that many callers acquire a key each, and then release
// it. The command answers with a line of JSON that has the counts of that round.
package main

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"log"
	"os"
	"runtime"
	"runtime/debug"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
	_ "github.com/go-dlm/dlm/backends/consullock"
	_ "github.com/go-dlm/dlm/backends/etcdlock"
	_ "github.com/go-dlm/dlm/backends/kubelock/kubeurl"
	_ "github.com/go-dlm/dlm/backends/mysqllock"
	_ "github.com/go-dlm/dlm/backends/pglock"
	_ "github.com/go-dlm/dlm/backends/redislock"
	_ "github.com/go-dlm/dlm/backends/remotelock"
	_ "github.com/go-dlm/dlm/backends/sqlitelock"
	_ "github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/memlock"
)

const (
	// ttl is the longest that a Redis quorum allows by default. No round sees a renewal.
	ttl = time.Minute
	// settle is the pause after a step. Requests that outlast their call, as on a quorum, end
	// in it. So does the time in which a backend expects further callers and batches differently.
	settle = 3 * time.Millisecond
)

func main() {
	log.SetFlags(0)
	if len(os.Args) != 2 {
		log.Fatal("usage: pairs URL")
	}
	// With one processor, the relay passes nothing on until all callers have had their turn.
	// Batches then do not depend on how quickly the store responds.
	runtime.GOMAXPROCS(1)
	// A collection empties the pools, which the next round would fill again.
	debug.SetGCPercent(-1)
	debug.SetMemoryLimit(256 << 20)
	if err := serve(os.Args[1]); err != nil {
		log.Fatal(err)
	}
}

func serve(url string) error {
	ctx, cancel := context.WithCancel(context.Background()) // a context that can end costs more
	defer cancel()
	var wire traffic
	m, err := open(ctx, url, &wire)
	if err != nil {
		return err
	}
	for {
		var callers int
		_, err := fmt.Scan(&callers)
		if errors.Is(err, io.EOF) {
			return m.Close(ctx)
		}
		if err != nil {
			return err
		}
		counts, err := round(ctx, m, callers, &wire)
		if err != nil {
			return err
		}
		if err := json.NewEncoder(os.Stdout).Encode(counts); err != nil {
			return err
		}
	}
}

func open(ctx context.Context, url string, wire *traffic) (*dlm.Manager, error) {
	// No stall of the machine may fail a call. The default label has the host's name and the
	// process ID, whose lengths would change the counts of bytes.
	cfg := &dlm.LockConfig{CallTimeout: time.Minute, Label: "worker-01:12345"}
	if url == "memory" {
		return memlock.NewLockManager(memlock.NewStore(), cfg, nil)
	}
	url, err := wire.divert(url)
	if err != nil {
		return nil, err
	}
	return dlmurl.Open(ctx, url, cfg)
}

// round returns the counts of one pair for each caller, by the names in costs.txt.
func round(ctx context.Context, m *dlm.Manager, callers int, wire *traffic) (map[string]int64, error) {
	keys, locks := make([]string, callers), make([]*dlm.Lock, callers)
	for i := range keys {
		keys[i] = fmt.Sprintf("cost-%02d", i)
	}
	var before, after runtime.MemStats
	wire.reset()
	runtime.ReadMemStats(&before)
	err := step(callers, func(i int) (err error) {
		locks[i], err = m.AcquireLock(ctx, keys[i], ttl)
		return err
	})
	if err != nil {
		return nil, err
	}
	err = step(callers, func(i int) error { return locks[i].Release(ctx) })
	runtime.ReadMemStats(&after)
	return map[string]int64{
		"allocations": int64(after.Mallocs - before.Mallocs),
		"heap-bytes":  int64(after.TotalAlloc - before.TotalAlloc),
		"commands":    wire.commands.Load(),
		"round-trips": wire.roundTrips.Load(),
		"sent-bytes":  wire.bytes.Load(),
	}, err
}

// step makes a call for each caller, concurrently.
func step(callers int, call func(i int) error) error {
	defer time.Sleep(settle)
	if callers == 1 {
		return call(0)
	}
	errs := make([]error, callers)
	var wg sync.WaitGroup
	for i := range callers {
		wg.Go(func() { errs[i] = call(i) })
	}
	wg.Wait()
	return errors.Join(errs...)
}
