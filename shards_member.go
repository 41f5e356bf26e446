package dlm

import (
	"cmp"
	"context"
	"errors"
	"math/rand/v2"
	"sync"
	"time"

	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/internal/pace"
	"github.com/go-dlm/dlm/internal/shard"
)

// shardMember is one membership in a shard group. It lasts as long as its shared lock on the
// group's key, and all its shards end with that lock. Otherwise a member with another number
// of shards could be admitted while this one still works.
//
// One goroutine polls the store and decides: on the member's share (shards_poll.go), on
// failing shards (shards_offer.go), and on those that stay without an owner (shards_patrol.go).
// Each shard that the member has asked for is a task with a goroutine of its own.
type shardMember struct {
	g    *shardGroup
	name shard.Name
	lock *Lock
	work *shardWork

	ctx     context.Context    // ends with lock; the parent of the tasks' contexts
	staying context.Context    // also ends when the member begins to leave
	leave   context.CancelFunc // ends staying
	wg      sync.WaitGroup     // the tasks

	// Only the polling goroutine uses these.
	list        *shard.List
	listChanged time.Time             // zero if the member has joined with this list
	lastHolders map[string]shard.Name // at the last read of each shard; they say where to look first
	marks       map[string]*Lock      // by label
	markedAt    time.Time             // when the last one was added
	restarts    shard.Restarts
	pace        shard.Pace
	vacancies   shardVacancies
	responses   pace.Estimate // of the reads of the roster

	mu       sync.Mutex
	tasks    map[string]*shardTask
	failing  bool    // the last request for a shard has failed for a reason other than a conflict
	err      error   // why the member leaves before its context has ended
	leftover []error // of the releases since it began to leave
}

// shardTask is a member's request for one shard, and then its work on it. shardMember.mu
// guards the fields.
type shardTask struct {
	cancel  context.CancelCauseFunc
	wanted  chan struct{} // receives when a successor waits for the failing shard
	offered bool          // the request is for another member's failing shard, and outside the quota
	free    bool          // the request is for a free shard, and ends without waiting in its queue
	held    bool          // the lock has been granted
	ending  bool          // the member has withdrawn the request, or is giving the shard up
}

func newShardMember(ctx context.Context, g *shardGroup, name shard.Name, lock *Lock, work *shardWork) *shardMember {
	s := &shardMember{g: g, name: name, lock: lock, work: work, tasks: make(map[string]*shardTask)}
	s.list = g.list.Load()
	s.lastHolders = make(map[string]shard.Name)
	s.marks = make(map[string]*Lock)
	s.restarts.TTL = lock.TTL
	s.vacancies.credit = rand.Float64() // so that members which start together take turns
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
	// The marks go last, or the member would seem to stay and be healthy again.
	s.release(s.lock)
	s.dropMarks(nil)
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
		s.pause(pause)
		if s.staying.Err() != nil {
			return
		}
		again := s.poll(s.staying)
		pause = cfg.PollInterval
		if again && !s.isFailing() {
			pause = cfg.quickPoll()
		}
	}
}

// pause waits for about d between two polls, or less if a shard begins to fail.
func (s *shardMember) pause(d time.Duration) {
	timer := time.NewTimer(d - d/16 + rand.N(d/8+1))
	defer timer.Stop()
	select {
	case <-timer.C:
	case <-s.staying.Done():
	case <-s.work.beganFailing:
		// If the other shards fail too, they have done so by then, and one mark covers all.
		sleep(s.staying, s.staying, s.g.cfg.quickPoll())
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
	mark, err := s.g.announce(ctx, s.name.LeavingLabel())
	if err != nil {
		return nil // the others take the shards once the membership has ended
	}
	for ctx.Err() == nil {
		roster, ok := s.readMembers(ctx)
		if ok {
			s.balance(ctx, s.newRound(roster))
		}
		_, active := s.countTasks()
		if active == 0 || ok && len(roster.Staying(s.g.shards)) == 0 {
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

// take starts the task for a shard, unless it has one or the member is leaving.
func (s *shardMember) take(r *shardRound, state shard.State) {
	name := s.list.Names[state.Shard]
	if r.roster.Fails(state.Holder, name) {
		s.work.record(func(h *shard.Health) { h.Inherited(name, state.Holder) })
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	if s.tasks[name] != nil || s.staying.Err() != nil {
		return
	}
	ctx, cancel := context.WithCancelCause(s.ctx)
	t := &shardTask{cancel: cancel, wanted: make(chan struct{}, 1), offered: r.accepted[state.Shard], free: state.Free}
	s.tasks[name] = t
	s.wg.Go(func() {
		defer cancel(nil)
		s.own(ctx, t, name)
		s.mu.Lock()
		defer s.mu.Unlock()
		delete(s.tasks, name)
	})
}

// withdraw ends the request for a shard. One that has been granted meanwhile stays until it has a successor.
//
// A staying member completes a request for a free shard, even above its quota. On a slow store
// that takes several polls, and the shard would stay free if each poll withdrew it.
func (s *shardMember) withdraw(i int) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch t := s.tasks[s.list.Names[i]]; {
	case t == nil, t.held:
	case t.free && s.staying.Err() == nil:
	default:
		t.end(ErrShardMoved)
	}
}

// give lets a shard move to its successor. A failing one moves only if it fails once more.
// Otherwise the first member to notice the end of an outage would get the shards of all others.
func (s *shardMember) give(i int, failing bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	switch t := s.tasks[s.list.Names[i]]; {
	case t == nil:
	case failing && s.staying.Err() == nil:
		task.Signal(t.wanted)
	default:
		t.end(ErrShardMoved)
	}
}

// own acquires a shard, works on it until ctx ends, and releases it.
func (s *shardMember) own(ctx context.Context, t *shardTask, name string) {
	// If another member is first to take a free shard, it will keep it. Waiting would be in vain.
	lock, err := s.g.acquire(ctx, shard.NamedKey(s.g.name, name), &AcquireOptions{Label: string(s.name), NoWait: t.free})
	if err == nil {
		s.work.acquired(name)
	}
	s.mu.Lock()
	t.held = err == nil
	s.failing = err != nil && ctx.Err() == nil && !errors.Is(err, ErrHeld)
	s.mu.Unlock()
	if err != nil {
		s.requestFailed(name, err)
		return
	}
	s.work.run(ctx, shardRun{name: name, lock: lock, wanted: t.wanted}, s.fail)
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

// requestFailed handles a failed request for a shard's key. A store or a policy can refuse a
// single name, which must not stop the other shards.
func (s *shardMember) requestFailed(name string, err error) {
	if s.g.shards == shard.Named && errors.Is(err, ErrInvalid) {
		reportShardFailure(s.lock, Event{Key: shard.NamedKey(s.g.name, name), Err: err})
		return
	}
	s.failIfFinal(err)
}

func (s *shardMember) isFailing() bool {
	s.mu.Lock()
	defer s.mu.Unlock()
	return s.failing
}
