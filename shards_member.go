package dlm

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/shard"
)

// shardMember is one membership in a shard group. It lasts as long as its shared lock on the
// group's key, and all its shards end with that lock. Otherwise a member with another number
// of shards could be admitted while this one still works.
//
// One goroutine polls the store and decides (shards_poll.go). Each shard that the member has
// asked for is a task with a goroutine of its own.
type shardMember struct {
	g    *ShardGroup
	name shard.Name
	lock *Lock
	work *shardWork

	ctx     context.Context    // ends with lock; the parent of the tasks' contexts
	staying context.Context    // also ends when the member begins to leave
	leave   context.CancelFunc // ends staying
	wg      sync.WaitGroup     // the tasks

	// lastHolders has each shard's holder at the member's last read of it, if any. It says
	// where to look first. Only the polling goroutine uses it.
	lastHolders []shard.Name

	mu       sync.Mutex
	tasks    map[int]*shardTask
	failing  bool    // the last request for a shard has failed for a reason other than a conflict
	err      error   // why the member leaves before its context has ended
	leftover []error // of the releases since it began to leave
}

// shardTask is a member's request for one shard, and then its work on it. shardMember.mu
// guards the fields.
type shardTask struct {
	cancel context.CancelCauseFunc
	held   bool // the lock has been granted
	ending bool // the member has withdrawn the request, or is giving the shard up
}

func newShardMember(ctx context.Context, g *ShardGroup, name shard.Name, lock *Lock, work *shardWork) *shardMember {
	s := &shardMember{g: g, name: name, lock: lock, work: work, lastHolders: make([]shard.Name, g.shards), tasks: make(map[int]*shardTask)}
	s.ctx = lock.Context(context.WithoutCancel(ctx))
	s.staying, s.leave = context.WithCancel(s.ctx)
	return s
}

// serve takes part in the group until ctx or the membership ends, and releases all locks.
// It reports whether the membership was lost, so that the caller should join again.
func (s *shardMember) serve(ctx context.Context) (lost bool, err error) {
	defer s.leave()
	defer context.AfterFunc(ctx, s.leave)()
	if s.lock.enterSection() != nil {
		return true, nil
	}
	if s.lock.g != nil { // NewShardGroup cannot see a wrapped manager's settings
		s.failIfFinal(s.lock.g.m.checkShardGroup(s.g.cfg.TTL))
	}
	s.stay()
	mark := s.handOver()
	s.stopTasks()
	s.lock.exitSection()

	lost = s.lock.Err() != nil && ctx.Err() == nil && s.err == nil
	// The mark goes last, or the member would seem to stay again.
	s.release(s.lock)
	if mark != nil {
		s.release(mark)
	}
	return lost, errors.Join(s.err, errors.Join(s.leftover...))
}

// stay keeps the member at its quota until it begins to leave.
func (s *shardMember) stay() {
	cfg := &s.g.cfg
	// The first pause lets members that start together see each other before they take shards.
	pause := cfg.quickPoll()
	for {
		sleep(s.staying, s.staying, pause-rand.N(pause/8+1))
		if s.staying.Err() != nil {
			return
		}
		again := false
		if members, ok := s.readMembers(s.staying); ok {
			again = s.balance(s.staying, members)
		}
		pause = cfg.PollInterval
		if again && !s.isFailing() {
			pause = cfg.quickPoll()
		}
	}
}

// handOver marks the member as leaving, and gives up each shard when it has a successor. It
// returns when none is left, when no member stays, or when it has waited too long. The result
// is the mark, or nil.
func (s *shardMember) handOver() (mark *Lock) {
	cfg := &s.g.cfg
	ctx, cancel := context.WithTimeout(s.ctx, cfg.leaveTimeout())
	defer cancel()
	all, unmoved := s.countTasks()
	if all == 0 || ctx.Err() != nil {
		return nil
	}
	giveUp := time.AfterFunc(cfg.successorTimeout(), cancel)
	defer giveUp.Stop()
	mark, err := s.g.acquire(ctx, shard.MembersKey(s.g.name), &AcquireOptions{Shared: true, Label: s.name.LeavingLabel()})
	if err != nil {
		return nil // the others take the shards once the membership has ended
	}
	for ctx.Err() == nil {
		members, ok := s.readMembers(ctx)
		if ok {
			s.balance(ctx, members)
		}
		_, active := s.countTasks()
		if active == 0 || ok && len(members) == 0 {
			break
		}
		if active < unmoved {
			unmoved = active
			giveUp.Reset(cfg.successorTimeout())
		}
		sleep(ctx, ctx, cfg.quickPoll())
	}
	return mark
}

// stopTasks ends all tasks and waits for them.
func (s *shardMember) stopTasks() {
	// The loss of the membership may not have reached the tasks' contexts yet.
	cause := cmp.Or(s.lock.Err(), ErrShardMoved)
	s.mu.Lock()
	for _, t := range s.tasks {
		t.end(cause)
	}
	s.mu.Unlock()
	s.wg.Wait()
}

func (t *shardTask) end(cause error) {
	t.ending = true
	t.cancel(cause)
}

// countTasks returns the number of tasks, and of those that are not ending.
func (s *shardMember) countTasks() (all, active int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	for _, t := range s.tasks {
		if !t.ending {
			active++
		}
	}
	return len(s.tasks), active
}

// take starts the task for a shard. The mutex is held.
func (s *shardMember) take(state shard.State) {
	ctx, cancel := context.WithCancelCause(s.ctx)
	t := &shardTask{cancel: cancel}
	s.tasks[state.Shard] = t
	s.wg.Go(func() {
		defer cancel(nil)
		s.own(ctx, t, state)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.tasks, state.Shard)
	})
}

// own acquires a shard, works on it until ctx ends, and releases it.
func (s *shardMember) own(ctx context.Context, t *shardTask, state shard.State) {
	// If another member is first to take a free shard, it will keep it. Waiting would be in vain.
	lock, err := s.g.acquire(ctx, shard.Key(s.g.name, state.Shard), &AcquireOptions{Label: string(s.name), NoWait: state.Free})
	s.mu.Lock()
	t.held = err == nil
	s.failing = err != nil && ctx.Err() == nil && !errors.Is(err, ErrHeld)
	s.mu.Unlock()
	if err != nil {
		s.failIfFinal(err)
		return
	}
	s.work.run(ctx, lock, state.Shard, s.fail)
	s.release(lock)
}

// release releases a lock. The manager retries after a failure, which is therefore worth
// returning only if the process may be about to exit.
func (s *shardMember) release(lock *Lock) {
	err := s.g.release(s.ctx, lock)
	s.mu.Lock()
	defer s.mu.Unlock()
	if err != nil && s.staying.Err() != nil {
		s.leftover = append(s.leftover, err)
	}
}

// fail makes the member leave, and Run return err.
func (s *shardMember) fail(err error) {
	s.mu.Lock()
	s.err = cmp.Or(s.err, err)
	s.mu.Unlock()
	s.leave()
}

// failIfFinal calls fail if retrying cannot help.
func (s *shardMember) failIfFinal(err error) {
	if err != nil && unrecoverable(err) {
		s.fail(err)
	}
}

func (s *shardMember) isFailing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failing
}

// patient reports whether the member is too new to take shards from members that stay.
func (s *shardMember) patient() bool { return time.Since(s.lock.AcquiredAt) < s.g.cfg.BalanceDelay }
