package dlm_test

import (
	"context"
	"errors"
	"fmt"
	"strconv"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/memlock"
)

var errShard = errors.New("the shard's work has failed")

// sickFleet is a group whose members can be unhealthy. It measures for how long healthy members
// work on each shard, and checks that no shard has two owners.
type sickFleet struct {
	t      *testing.T
	store  *memlock.Store
	group  string
	shards []string // numbers, unless named is set
	named  bool
	cfg    dlm.ShardConfig

	mu      sync.Mutex
	started int
	locks   map[string]*dlm.Lock // of the last call
	workers map[string]*worker   // those at work
	moves   map[string]int
	outage  chan struct{} // closed while all work fails
}

// worker is one process.
type worker struct {
	*member
	behaviour
	named *dlm.NamedShardGroup
}

// behaviour is how a worker's function differs from a healthy one.
type behaviour struct {
	fails     func(shard string) bool
	failAfter time.Duration
	hangs     bool // it ignores its context
	uncounted bool // its work is not that of a healthy member
}

func everyShard(string) bool { return true }

func withSickFleet(t *testing.T, shards int, test func(t *testing.T, f *sickFleet)) {
	t.Helper()
	bubble(t, func(t *testing.T) { test(t, newSickFleet(t, shards)) })
}

func newSickFleet(t *testing.T, shards int) *sickFleet {
	f := &sickFleet{t: t, store: memlock.NewStore(), group: "g", outage: make(chan struct{})}
	f.locks, f.workers, f.moves = map[string]*dlm.Lock{}, map[string]*worker{}, map[string]int{}
	for i := range shards {
		f.shards = append(f.shards, strconv.Itoa(i))
	}
	return f
}

func (f *sickFleet) start(b behaviour) *worker {
	f.mu.Lock()
	f.started++
	label := fmt.Sprint("worker-", f.started)
	f.mu.Unlock()
	ctx, cancel := context.WithCancel(f.t.Context())
	c := open(f.t, f.store, &dlm.LockConfig{Label: label})
	w := &worker{member: &member{client: c, cancel: cancel, done: make(chan struct{})}, behaviour: b}
	var numbered *dlm.ShardGroup
	var err error
	if f.named {
		w.named, err = dlm.NewNamedShardGroup(c.Manager, f.group, f.shards, &f.cfg)
	} else {
		numbered, err = dlm.NewShardGroup(c.Manager, f.group, len(f.shards), &f.cfg)
	}
	if err != nil {
		f.t.Fatal(err)
	}
	go func() {
		defer close(w.done)
		if w.named != nil {
			w.err = w.named.Run(ctx, func(ctx context.Context, shard string) error { return f.work(ctx, w, shard) })
		} else {
			w.err = numbered.Run(ctx, func(ctx context.Context, shard int) error { return f.work(ctx, w, strconv.Itoa(shard)) })
		}
	}()
	f.t.Cleanup(func() { <-w.done })
	return w
}

func (f *sickFleet) startAll(n int, b behaviour) (workers []*worker) {
	for range n {
		workers = append(workers, f.start(b))
	}
	return workers
}

func (f *sickFleet) work(ctx context.Context, w *worker, shard string) error {
	outage := f.begin(shard, dlm.LockFromContext(ctx))
	if isDone(outage) || w.fails != nil && w.fails(shard) {
		if w.failAfter > 0 {
			limited, cancel := context.WithTimeout(ctx, w.failAfter)
			defer cancel()
			<-limited.Done()
		}
		return errShard
	}
	f.mu.Lock()
	f.workers[shard] = w
	f.mu.Unlock()
	select {
	case <-ctx.Done():
	case <-outage:
	}
	f.mu.Lock()
	if f.workers[shard] == w {
		delete(f.workers, shard)
	}
	f.mu.Unlock()
	if w.hangs {
		<-f.t.Context().Done()
	}
	return errShard
}

func (f *sickFleet) begin(shard string, lock *dlm.Lock) (outage chan struct{}) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if before := f.locks[shard]; before != nil && before != lock {
		f.moves[shard]++
		if before.Err() == nil || lock.Token <= before.Token {
			f.t.Errorf("shard %s: work began under %v, but %v has not ended or is newer", shard, lock, before)
		}
	}
	f.locks[shard] = lock
	return f.outage
}

// failAll makes all work fail for some time, and returns afterwards.
func (f *sickFleet) failAll(d time.Duration) {
	close(f.outage)
	time.Sleep(d)
	f.mu.Lock()
	defer f.mu.Unlock()
	f.outage = make(chan struct{})
}

// kill ends a worker without another request to the store.
func (f *sickFleet) kill(w *worker) {
	f.t.Cleanup(w.Sever())
	w.cancel()
}

// supervise starts a worker again whenever it has exited, or has been stopped after its lifetime.
// The result ends the loop.
func (f *sickFleet) supervise(b behaviour, lifetime time.Duration, stop func(*worker)) (end func()) {
	b.uncounted = true
	ctx, cancel := context.WithCancel(f.t.Context())
	var loop sync.WaitGroup
	loop.Go(func() {
		for ctx.Err() == nil {
			w := f.start(b)
			select {
			case <-w.done:
			case <-ctx.Done():
				stop(w)
			case <-time.After(lifetime):
				stop(w)
			}
		}
	})
	return func() {
		cancel()
		loop.Wait()
	}
}

// measure returns the share of the next d in which healthy members work on these shards.
func (f *sickFleet) measure(d time.Duration, shards []string) float64 {
	const step = 250 * time.Millisecond
	samples, worked := 0, 0
	for range d / step {
		time.Sleep(step)
		f.mu.Lock()
		for _, shard := range shards {
			samples++
			if w := f.workers[shard]; w != nil && !w.uncounted {
				worked++
			}
		}
		f.mu.Unlock()
	}
	return float64(worked) / float64(samples)
}

// takeMoves returns how often each shard has changed hands since the last call.
func (f *sickFleet) takeMoves() map[string]int {
	f.mu.Lock()
	defer f.mu.Unlock()
	moves := f.moves
	f.moves = map[string]int{}
	return moves
}

// shardsOf returns the shards that a worker is at work on.
func (f *sickFleet) shardsOf(w *worker) (shards []string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for shard, owner := range f.workers {
		if owner == w {
			shards = append(shards, shard)
		}
	}
	return shards
}

// wantBalance checks that the workers are still members, and work on all shards in equal shares.
func (f *sickFleet) wantBalance(workers []*worker) {
	f.t.Helper()
	least, total := len(f.shards)/len(workers), 0
	for i, w := range workers {
		share := len(f.shardsOf(w))
		total += share
		if isDone(w.done) || share < least || share > least+1 {
			f.t.Fatalf("worker %d of %d has %d of %d shards; it has left: %v", i, len(workers), share, len(f.shards), isDone(w.done))
		}
	}
	if total != len(f.shards) {
		f.t.Fatalf("%d of %d shards are worked on", total, len(f.shards))
	}
}
