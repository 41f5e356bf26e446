package main

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver/drivertest"
)

// balanceTimeout ends a measurement whose group does not settle.
const balanceTimeout = 2 * time.Minute

// shardFleet is the workers of one shard group, and a record of who works on each shard.
type shardFleet struct {
	open    backendOpener
	name    string
	shards  int
	all     []*shardWorker
	workers []*shardWorker // those that have not left or crashed, oldest first

	mu       sync.Mutex
	owners   []*shardWorker // by shard; nil while nobody works on it
	vacated  []time.Time    // when the last owner stopped; zero if there was none
	moves    int
	gap      time.Duration
	overlaps int
}

type shardWorker struct {
	link    *drivertest.Faults
	manager *dlm.Manager
	cancel  context.CancelFunc
	result  func() error // waits for Run
	heal    func()       // set if the worker has crashed
}

func newShardFleet(open backendOpener, name string, shards int) *shardFleet {
	return &shardFleet{open: open, name: name, shards: shards, owners: make([]*shardWorker, shards), vacated: make([]time.Time, shards)}
}

func (f *shardFleet) join(ctx context.Context, n int) error {
	for range n {
		backend, err := f.open(ctx)
		if err != nil {
			return err
		}
		w := &shardWorker{link: drivertest.NewFaults(backend)}
		w.manager, err = dlm.NewManager(w.link.Backend(), nil)
		if err != nil {
			return err
		}
		group, err := dlm.NewShardGroup(w.manager, f.name, f.shards, nil)
		if err != nil {
			return errors.Join(err, w.manager.Close(ctx))
		}
		f.start(ctx, w, group)
	}
	return nil
}

func (f *shardFleet) start(ctx context.Context, w *shardWorker, group *dlm.ShardGroup) {
	ctx, w.cancel = context.WithCancel(ctx)
	result := make(chan error, 1)
	w.result = sync.OnceValue(func() error { return <-result })
	f.all, f.workers = append(f.all, w), append(f.workers, w)
	go func() {
		result <- group.Run(ctx, func(ctx context.Context, shard int) error {
			f.occupy(w, shard)
			<-ctx.Done()
			f.vacate(w, shard)
			return nil
		})
	}()
}

func (f *shardFleet) occupy(w *shardWorker, shard int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.moves++
	if f.owners[shard] != nil {
		f.overlaps++
	} else if !f.vacated[shard].IsZero() {
		f.gap = max(f.gap, time.Since(f.vacated[shard]))
	}
	f.owners[shard] = w
}

func (f *shardFleet) vacate(w *shardWorker, shard int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if f.owners[shard] == w {
		f.owners[shard], f.vacated[shard] = nil, time.Now()
	}
}

// leave stops the n oldest workers together, and waits for them.
func (f *shardFleet) leave(n int) error {
	leaving := f.workers[:n]
	f.workers = f.workers[n:]
	for _, w := range leaving {
		w.cancel()
	}
	var errs []error
	for _, w := range leaving {
		errs = append(errs, w.result())
	}
	return errors.Join(errs...)
}

// crash cuts the oldest worker off from the store. Its shards count as unowned from now on.
func (f *shardFleet) crash() {
	w := f.workers[0]
	f.workers = f.workers[1:]
	w.heal = w.link.Sever()
	for shard := range f.shards {
		f.vacate(w, shard)
	}
}

func (f *shardFleet) share(w *shardWorker) (n int) {
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, owner := range f.owners {
		if owner == w {
			n++
		}
	}
	return n
}

// awaitBalance waits until the workers have all shards, in shares that differ by at most one.
func (f *shardFleet) awaitBalance(ctx context.Context) error {
	for limit := time.Now().Add(balanceTimeout); ; time.Sleep(20 * time.Millisecond) {
		var shares []int
		owned := 0
		for _, w := range f.workers {
			share := f.share(w)
			shares, owned = append(shares, share), owned+share
		}
		switch {
		case owned == f.shards && slices.Max(shares)-slices.Min(shares) <= 1:
			return nil
		case ctx.Err() != nil:
			return ctx.Err()
		case time.Now().After(limit):
			return fmt.Errorf("the shares are still %v after %v", shares, balanceTimeout)
		}
	}
}

// takeRecord returns the moves since its last call, and the longest time without an owner.
func (f *shardFleet) takeRecord() (moves int, gap time.Duration) {
	f.mu.Lock()
	defer f.mu.Unlock()
	moves, gap = f.moves, f.gap
	f.moves, f.gap = 0, 0
	return moves, gap
}

// requests counts the calls to the backends. A batch of renewals is one call.
func (f *shardFleet) requests() (n int) {
	for _, w := range f.all {
		n += w.link.AllCalls()
	}
	return n
}

// close stops all workers. It fails if a shard has had two owners.
func (f *shardFleet) close() error {
	for _, w := range f.all {
		if w.heal != nil {
			w.heal()
		}
		w.cancel()
	}
	var errs []error
	for _, w := range f.all {
		err := errors.Join(w.result(), w.manager.Close(context.Background()))
		if w.heal == nil { // a crashed worker has failed to release its locks
			errs = append(errs, err)
		}
	}
	if f.overlaps > 0 {
		errs = append(errs, fmt.Errorf("a shard had two owners %d times", f.overlaps))
	}
	return errors.Join(errs...)
}
