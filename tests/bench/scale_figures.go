package main

import (
	"context"
	"errors"
	"fmt"
	"io"
	"math"
	"net/http"
	"os"
	"path/filepath"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/tests/servers"
)

var phaseHeads = []string{
	"Phase", "Time, s", "Leader CPU, %", "Follower CPU, %", "Clients' CPU, %", "Leader, MiB", "Follower, MiB", "Clients, MiB",
	"Renewals/s", "Median margin, s", "Least margin, s", "Failed renewals", "Lost locks", "Pair p50, ms", "Longest pair, ms",
}

// processUse is what a process used in a phase: a part of one core, and its memory at the end.
type processUse struct{ cores, bytes float64 }

// phaseFigures describes one phase of scaleCommand. The roles are those at its end.
type phaseFigures struct {
	name                      string
	took                      time.Duration
	leader, follower, callers processUse // the higher figures of the followers; the sum of the client processes
	clients                   scaleReply
	pairs                     []time.Duration
}

func (r *scaleRun) measurePhase(ctx context.Context, name string, run func(context.Context) error) (f phaseFigures, err error) {
	before := make(map[int]time.Duration)
	for _, node := range r.nodes {
		before[node.Pid()] = processTime(node.Pid())
	}
	for _, p := range r.processes {
		before[p.pid] = processTime(p.pid)
	}
	start := time.Now()
	if err := run(ctx); err != nil {
		return f, err
	}
	f = phaseFigures{name: name, took: time.Since(start), pairs: r.canary.takePairs()}
	use := func(pid int) processUse {
		return processUse{float64(processTime(pid)-before[pid]) / float64(f.took), treeMemory(pid)}
	}
	leader := r.leader()
	for _, node := range r.nodes {
		if u := use(node.Pid()); node == leader {
			f.leader = u
		} else if node.Running() {
			f.follower = processUse{max(f.follower.cores, u.cores), max(f.follower.bytes, u.bytes)}
		}
	}
	for _, p := range r.processes {
		u := use(p.pid)
		f.callers = processUse{f.callers.cores + u.cores, f.callers.bytes + u.bytes}
	}
	f.clients, err = r.ask(reportEvents)
	return f, err
}

func (f *phaseFigures) line(ttl time.Duration) []string {
	const mib = 1 << 20
	cells := []string{f.name}
	for _, figure := range []float64{
		f.took.Seconds(), math.Round(100 * f.leader.cores), math.Round(100 * f.follower.cores), math.Round(100 * f.callers.cores),
		f.leader.bytes / mib, f.follower.bytes / mib, f.callers.bytes / mib,
		float64(f.clients.renewals()) / f.took.Seconds(), f.clients.margin(0.5) * ttl.Seconds(), f.clients.margin(0) * ttl.Seconds(),
		float64(f.clients.Failed), float64(f.clients.Lost), percentile(f.pairs, 0.5) / 1000, percentile(f.pairs, 1) / 1000,
	} {
		cells = append(cells, show(figure))
	}
	return cells
}

// canaryPause separates the canary's pairs.
const canaryPause = 50 * time.Millisecond

// canary is one more client, which shows how long the cluster makes a caller wait.
type canary struct {
	manager *dlm.Manager
	stop    func()

	mu    sync.Mutex
	pairs []time.Duration
}

// startCanary times pairs until it is stopped, and calls between after each.
func startCanary(ctx context.Context, addrs []string, between func()) (*canary, error) {
	m, err := remotelock.NewLockManager(ctx, addrs, nil, nil)
	if err != nil {
		return nil, err
	}
	c := &canary{manager: m}
	running, cancel := context.WithCancel(ctx)
	var done sync.WaitGroup
	done.Go(func() {
		defer m.Close(ctx)
		for i := 0; running.Err() == nil; i++ {
			start := time.Now()
			if c.pair(ctx, fmt.Sprint("canary/", i)) == nil {
				c.mu.Lock()
				c.pairs = append(c.pairs, time.Since(start))
				c.mu.Unlock()
			}
			between()
			time.Sleep(canaryPause)
		}
	})
	c.stop = func() {
		cancel()
		done.Wait()
	}
	return c, nil
}

// pair acquires and releases a key. The manager repeats a release that fails.
func (c *canary) pair(ctx context.Context, key string) error {
	ctx, cancel := context.WithTimeout(ctx, time.Minute)
	defer cancel()
	lock, err := c.manager.AcquireLock(ctx, key, time.Minute)
	if err == nil {
		_ = lock.Release(ctx)
	}
	return err
}

func (c *canary) takePairs() (pairs []time.Duration) {
	c.mu.Lock()
	defer c.mu.Unlock()
	pairs, c.pairs = c.pairs, nil
	return pairs
}

// snapshotLog records the snapshots that appear in the nodes' data directories.
type snapshotLog struct {
	mu   sync.Mutex
	seen map[string]storedSnapshot // by directory
}

type storedSnapshot struct {
	bytes int64
	took  time.Duration // to encode and write it
}

// observer returns a function that looks for new snapshots.
func (l *snapshotLog) observer(nodes []*servers.DLM) func() {
	l.seen = make(map[string]storedSnapshot)
	return func() {
		l.mu.Lock()
		defer l.mu.Unlock()
		for _, node := range nodes {
			dirs, _ := filepath.Glob(filepath.Join(node.DataDir(), "snapshots", "*[0-9]")) // unfinished ones end in .tmp
			for _, dir := range dirs {
				if s, err := statSnapshot(dir); err == nil { // a later one may have replaced it
					l.seen[dir] = s
				}
			}
		}
	}
}

// statSnapshot takes the start from the directory's name. meta.json is written last.
func statSnapshot(dir string) (storedSnapshot, error) {
	var term, index, started int64
	_, nameErr := fmt.Sscanf(filepath.Base(dir), "%d-%d-%d", &term, &index, &started)
	data, dataErr := os.Stat(filepath.Join(dir, "state.bin"))
	meta, metaErr := os.Stat(filepath.Join(dir, "meta.json"))
	if err := errors.Join(nameErr, dataErr, metaErr); err != nil {
		return storedSnapshot{}, err
	}
	return storedSnapshot{data.Size(), meta.ModTime().Sub(time.UnixMilli(started))}, nil
}

func (l *snapshotLog) lines() [][]string {
	l.mu.Lock()
	defer l.mu.Unlock()
	var largest int64
	var longest time.Duration
	for _, s := range l.seen {
		largest, longest = max(largest, s.bytes), max(longest, s.took)
	}
	return [][]string{
		{"Snapshots that the three nodes wrote", show(float64(len(l.seen)))},
		{"Largest snapshot, MiB", showMiB(float64(largest))},
		{"Longest time to write one, s", show(longest.Seconds())},
	}
}

// readGauge returns a metric without labels.
func readGauge(ctx context.Context, addr, name string) (float64, error) {
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+addr+"/metrics", nil)
	if err != nil {
		return math.NaN(), err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return math.NaN(), err
	}
	defer resp.Body.Close()
	text, err := io.ReadAll(resp.Body)
	return numberAfter(string(text), name+" "), err
}
