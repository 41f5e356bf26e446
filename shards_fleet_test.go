package dlm_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

// The defaults of a ShardConfig.
const (
	shardTTL     = 15 * time.Second
	shardPoll    = time.Second
	balanceDelay = 5 * time.Second
	drainTimeout = 15 * time.Second
)

// fleet is the members of one shard group, each with its own manager. It checks every call
// of their functions: the previous owner has stopped or lost its lock, and the token has risen.
type fleet struct {
	t       *testing.T
	store   *memlock.Store
	shards  int
	cfg     dlm.ShardConfig
	drain   time.Duration // how long a function takes to return after a move
	members []*member     // those that have not left or crashed
	joined  int

	mu     sync.Mutex
	last   []*tenure // by shard
	record record
}

// tenure is one call of a member's function.
type tenure struct {
	member *member
	ctx    context.Context
	lock   *dlm.Lock
	ended  time.Time // when the function returned, or its member crashed
}

// record is what has happened to a fleet's shards.
type record struct {
	moves, losses int
	longestGap    time.Duration // between two tenures of a shard
}

type member struct {
	*client
	cancel context.CancelFunc
	done   chan struct{}
	err    error // of Run; set before done is closed
}

// withFleet runs a test on an empty fleet in virtual time.
func withFleet(t *testing.T, shards int, test func(t *testing.T, f *fleet)) {
	t.Helper()
	bubble(t, func(t *testing.T) {
		test(t, &fleet{t: t, store: memlock.NewStore(), shards: shards, last: make([]*tenure, shards)})
	})
}

// start runs a member with any function. It is not in f.members.
func (f *fleet) start(shards int, fn func(ctx context.Context, m *member, shard int) error) *member {
	f.t.Helper()
	f.joined++
	c := open(f.t, f.store, &dlm.LockConfig{Label: fmt.Sprint("member-", f.joined)})
	g, err := dlm.NewShardGroup(c.Manager, "g", shards, &f.cfg)
	if err != nil {
		f.t.Fatal(err)
	}
	ctx, cancel := context.WithCancel(f.t.Context())
	m := &member{client: c, cancel: cancel, done: make(chan struct{})}
	go func() {
		defer close(m.done)
		m.err = g.Run(ctx, func(ctx context.Context, shard int) error { return fn(ctx, m, shard) })
	}()
	f.t.Cleanup(func() { <-m.done })
	return m
}

// join adds n members at the same instant. Their age follows the order of f.members.
func (f *fleet) join(n int) {
	for range n {
		f.members = append(f.members, f.start(f.shards, func(ctx context.Context, m *member, shard int) error {
			f.work(ctx, m, shard)
			return nil
		}))
		synctest.Wait()
	}
}

func (f *fleet) work(ctx context.Context, m *member, shard int) {
	now := &tenure{member: m, ctx: ctx, lock: dlm.LockFromContext(ctx)}
	f.begin(shard, now)
	<-ctx.Done()
	cause := context.Cause(ctx)
	moved, lost := errors.Is(cause, dlm.ErrShardMoved), errors.Is(cause, dlm.ErrLost)
	if moved == lost {
		f.t.Errorf("the context's cause is %v, want either a move or a loss", cause)
	}
	// The race detector of Go 1.26 can crash if goroutines of a bubble use expired timers at the same time.
	if moved && f.drain > 0 {
		select {
		case <-time.After(f.drain):
		case <-now.lock.Done():
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	if lost {
		f.record.losses++
	}
	if now.ended.IsZero() {
		now.ended = time.Now()
	}
}

func (f *fleet) begin(shard int, now *tenure) {
	f.mu.Lock()
	defer f.mu.Unlock()
	before := f.last[shard]
	f.last[shard] = now
	f.record.moves++
	if before == nil {
		return
	}
	if before.ctx.Err() == nil || before.lock.Err() == nil || now.lock.Token <= before.lock.Token {
		f.t.Errorf("shard %d: work began under %v, but %v has not ended or is newer", shard, now.lock, before.lock)
	}
	if !before.ended.IsZero() {
		f.record.longestGap = max(f.record.longestGap, time.Since(before.ended))
	} else if !errors.Is(before.lock.Err(), dlm.ErrLost) {
		f.t.Errorf("shard %d moved before its function had returned", shard)
	}
}

// leave makes a member leave, and returns it at once.
func (f *fleet) leave(i int) *member {
	m := f.members[i]
	f.members = slices.Delete(f.members, i, i+1)
	m.cancel()
	return m
}

// crash cuts a member off for good. Its shards count as unowned from now on.
func (f *fleet) crash(i int) {
	m := f.members[i]
	f.t.Cleanup(m.Sever())
	f.leave(i)
	f.mu.Lock()
	defer f.mu.Unlock()
	for _, t := range f.last {
		if t != nil && t.member == m && t.ended.IsZero() {
			t.ended = time.Now()
		}
	}
}

// wantBalance checks that a member works on each shard, and that their shares differ by at
// most one. It returns the record since the last call.
func (f *fleet) wantBalance() record {
	f.t.Helper()
	f.mu.Lock()
	defer f.mu.Unlock()
	shares := make([]int, len(f.members))
	for shard, t := range f.last {
		if t == nil || t.ctx.Err() != nil || !slices.Contains(f.members, t.member) {
			f.t.Fatalf("shard %d has no owner", shard)
		}
		shares[slices.Index(f.members, t.member)]++
	}
	if slices.Max(shares)-slices.Min(shares) > 1 {
		f.t.Fatalf("the shares are %v, want them within one of each other", shares)
	}
	r := f.record
	f.record = record{}
	return r
}

// settle waits until a change has run its course, and checks the balance.
func (f *fleet) settle() record {
	f.t.Helper()
	time.Sleep(balanceDelay + shardTTL)
	return f.wantBalance()
}

// calls returns how many calls of a kind the members have made.
func (f *fleet) calls(op drivertest.Op) (n int) {
	for _, m := range f.members {
		n += m.Calls(op)
	}
	return n
}
