package dlm_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/memlock"
)

// block is a member's function that only waits for its context.
func block(ctx context.Context, _ *member, _ int) error {
	<-ctx.Done()
	return nil
}

// With all defaults, each change moves the fewest shards, and a planned move leaves no gap.
func TestShardsMoveAsLittleAsPossible(t *testing.T) {
	withFleet(t, 64, func(t *testing.T, f *fleet) {
		f.drain = 3 * time.Second
		want := func(what string, want record) {
			t.Helper()
			if got := f.settle(); got != want {
				t.Errorf("%s: %+v, want %+v", what, got, want)
			}
		}
		f.join(8)
		want("a start together", record{moves: 64})
		want("at rest", record{})
		f.join(1)
		want("a join", record{moves: 7})
		oldest := f.leave(0)
		want("a leave", record{moves: 8})
		if <-oldest.done; oldest.err != nil {
			t.Errorf("Run: %v", oldest.err)
		}
		for range 8 {
			f.join(1)
			time.Sleep(balanceDelay - 2*shardPoll)
			<-f.leave(0).done
		}
		want("a rolling deploy", record{moves: 64})
	})
}

func TestShardsOfACrashedMember(t *testing.T) {
	withFleet(t, 64, func(t *testing.T, f *fleet) {
		f.join(8)
		f.settle()
		f.crash(3)
		if got := f.settle(); got.moves != 8 || got.longestGap > shardTTL+2*shardPoll {
			t.Errorf("%+v, want 8 moves within the TTL and two polls", got)
		}
	})
}

func TestShardsFewerThanMembers(t *testing.T) {
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		for range 4 {
			f.join(1)
			f.settle()
		}
		f.leave(0)
		if got := f.settle(); got != (record{moves: 1}) {
			t.Errorf("%+v, want one move to a standby", got)
		}
	})
}

// Members on one manager exclude each other, even under one owner.
func TestShardMembersOnOneManager(t *testing.T) {
	bubble(t, func(t *testing.T) {
		g, err := dlm.NewShardGroup(open(t, memlock.NewStore(), nil).Manager, "g", 2, nil)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(dlm.WithOwner(t.Context(), "owner"), time.Minute)
		defer cancel()
		var running [2]atomic.Int64
		var held [2]atomic.Bool // by member
		var members sync.WaitGroup
		for i := range 2 {
			members.Go(func() {
				err := g.Run(ctx, func(ctx context.Context, shard int) error {
					held[i].Store(true)
					if running[shard].Add(1) > 1 {
						t.Errorf("shard %d has two owners", shard)
					}
					defer running[shard].Add(-1)
					return block(ctx, nil, shard)
				})
				if err != nil || !held[i].Load() {
					t.Errorf("Run: %v, the member has had a shard: %v", err, held[i].Load())
				}
			})
			time.Sleep(shardPoll)
		}
		members.Wait()
	})
}

// At rest a member reads one key per poll and renews its locks in batches. A change costs
// a few reads per shard, whatever the number of members.
func TestShardRequestsGrowWithTheSum(t *testing.T) {
	const shards, members = 256, 32
	withFleet(t, shards, func(t *testing.T, f *fleet) {
		f.join(members)
		f.settle()
		reads, acquisitions, renewals := f.calls(drivertest.OpInspect), f.calls(drivertest.OpAcquire), f.calls(drivertest.OpExtend)
		time.Sleep(shardTTL)
		// Jitter shortens a poll by up to an eighth, and a renewal interval by up to a tenth.
		polls := int(shardTTL/(shardPoll*7/8)) + 1
		if got := f.calls(drivertest.OpInspect) - reads; got > members*polls {
			t.Errorf("%d reads at rest, want at most %d", got, members*polls)
		}
		if got := f.calls(drivertest.OpExtend) - renewals; got > 4*(members+shards) {
			t.Errorf("%d renewals at rest, want at most %d", got, 4*(members+shards))
		}
		if got := f.calls(drivertest.OpAcquire) - acquisitions + f.calls(drivertest.OpList); got != 0 {
			t.Errorf("%d acquisitions and listings at rest, want none", got)
		}
		f.join(1)
		newest := f.members[members]
		time.Sleep(balanceDelay - time.Nanosecond)
		if got, want := newest.Calls(drivertest.OpInspect), shards+6; got > want {
			t.Errorf("a new member has made %d reads during its delay, want at most %d", got, want)
		}
	})
}

// A new member remembers who holds what, and reads only the shards of the member that it replaces.
func TestShardReplacementReadsLittle(t *testing.T) {
	withFleet(t, 64, func(t *testing.T, f *fleet) {
		f.join(8)
		f.settle()
		f.join(1)
		time.Sleep(shardPoll)
		newest := f.members[8]
		before := newest.Calls(drivertest.OpInspect)
		<-f.leave(0).done
		// Up to three polls, each of which reads the members and those eight shards.
		if got := newest.Calls(drivertest.OpInspect) - before; got > 3*(1+8) {
			t.Errorf("%d reads, want at most %d", got, 3*(1+8))
		}
	})
}

// A new member does not finish a slow first search before it notices a leaving member.
func TestShardSearchIsInterrupted(t *testing.T) {
	withFleet(t, 512, func(t *testing.T, f *fleet) {
		f.cfg.BalanceDelay = time.Minute
		f.join(1)
		time.Sleep(shardPoll)
		f.join(1)
		// All shards take 32 rounds of reads, which is longer than the other member waits.
		f.members[1].Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpInspect, Delay: 200 * time.Millisecond})
		time.Sleep(shardPoll)
		f.mu.Lock()
		f.record = record{}
		f.mu.Unlock()
		f.leave(0)
		time.Sleep(5*shardPoll - time.Nanosecond)
		f.mu.Lock()
		defer f.mu.Unlock()
		if f.record.moves == 0 {
			t.Error("no shard has moved while its owner was waiting for a successor")
		}
	})
}

func TestShardMoveWaitsUpToTheDrainTimeout(t *testing.T) {
	withFleet(t, 1, func(t *testing.T, f *fleet) {
		asked, finish := make(chan time.Time, 1), make(chan struct{})
		defer close(finish)
		stuck := f.start(1, func(ctx context.Context, _ *member, _ int) error {
			<-ctx.Done()
			asked <- time.Now()
			<-finish
			return nil
		})
		time.Sleep(shardPoll)
		began := make(chan time.Time, 1)
		f.start(1, func(ctx context.Context, m *member, shard int) error {
			began <- time.Now()
			return block(ctx, m, shard)
		})
		stuck.cancel()
		start := <-asked
		if waited := (<-began).Sub(start); waited != drainTimeout {
			t.Errorf("the shard moved after %v, want %v", waited, drainTimeout)
		}
		if <-stuck.done; stuck.err == nil || !strings.Contains(stuck.err.Error(), "shards [0]") {
			t.Errorf("Run: %v, want it to name the running function", stuck.err)
		}
	})
}

// A member that gets a shard back does not call the function while its last call still runs.
func TestShardFunctionNeverRunsTwice(t *testing.T) {
	withFleet(t, 1, func(t *testing.T, f *fleet) {
		var calls atomic.Int64
		finish := make(chan struct{})
		m := f.start(1, func(ctx context.Context, m *member, shard int) error {
			calls.Add(1)
			<-finish
			return block(ctx, m, shard)
		})
		time.Sleep(shardPoll)
		if _, err := m.ForceRelease(t.Context(), "g/shards/0", 0); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		if n, holders := calls.Load(), m.holders(t, "g/shards/0"); n != 1 || len(holders) != 1 {
			t.Errorf("%d calls and the holders %v, want one of each", n, holders)
		}
		close(finish)
		synctest.Wait()
		if n := calls.Load(); n != 2 {
			t.Errorf("%d calls after the first has returned, want 2", n)
		}
	})
}

// On a slow store, a successor needs more than five polls to ask for all shards.
func TestShardLeaveWaitsWhileShardsMove(t *testing.T) {
	// leave returns how long the first of two members takes to leave, if the other's reads are slow.
	leave := func(f *fleet, read time.Duration) time.Duration {
		f.cfg.BalanceDelay = time.Hour
		f.join(1)
		f.settle()
		f.join(1)
		f.members[1].Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpInspect, Delay: read})
		start := time.Now()
		<-f.leave(0).done
		return time.Since(start)
	}
	withFleet(t, 64, func(t *testing.T, f *fleet) {
		took := leave(f, 1100*time.Millisecond)
		if gap := f.settle().longestGap; took <= 5*shardPoll || gap != 0 {
			t.Errorf("it left after %v, and a shard had no owner for %v; want more than five polls, and no gap", took, gap)
		}
	})
	withFleet(t, 256, func(t *testing.T, f *fleet) {
		if took := leave(f, time.Second); took != 10*shardPoll {
			t.Errorf("it left after %v, want %v", took, 10*shardPoll)
		}
	})
}

func TestShardLeaveWaitsOnlyForPossibleSuccessors(t *testing.T) {
	withFleet(t, 4, func(t *testing.T, f *fleet) {
		leaveTakes := func() time.Duration {
			start := time.Now()
			m := f.leave(0)
			if <-m.done; m.err != nil {
				t.Errorf("Run: %v", m.err)
			}
			return time.Since(start)
		}
		f.join(1)
		f.settle()
		if took := leaveTakes(); took != 0 {
			t.Errorf("the last member left after %v, want at once", took)
		}
		if list, err := open(t, f.store, nil).ListLocks(t.Context(), "", "", 0); len(list) != 0 || err != nil {
			t.Errorf("the store has %v, %v; want nothing", list, err)
		}
		f.join(2)
		f.settle()
		f.crash(1)
		if took := leaveTakes(); took != 5*shardPoll {
			t.Errorf("beside a dead member, it left after %v, want %v", took, 5*shardPoll)
		}
	})
}

func TestShardCountsMustAgree(t *testing.T) {
	refused := func(t *testing.T, m *member) {
		t.Helper()
		if <-m.done; !errors.Is(m.err, dlm.ErrInvalid) || !strings.Contains(m.err.Error(), "oldest member, member-") {
			t.Errorf("Run: %v, want a refusal that names the oldest member", m.err)
		}
	}
	t.Run("at the same moment", func(t *testing.T) {
		withFleet(t, 0, func(t *testing.T, f *fleet) {
			var worked sync.Map
			var members []*member
			for i := range 8 {
				shards := 4 + i%2
				members = append(members, f.start(shards, func(ctx context.Context, m *member, shard int) error {
					worked.Store(shards, true)
					return block(ctx, m, shard)
				}))
			}
			time.Sleep(time.Minute)
			for i, m := range members {
				_, own := worked.Load(4 + i%2)
				_, other := worked.Load(5 - i%2)
				if own == other || own == isDone(m.done) {
					t.Fatalf("member %d: its count has worked: %v, the other: %v, it has ended: %v", i, own, other, isDone(m.done))
				}
				if other {
					refused(t, m)
				}
			}
		})
	})
	t.Run("while the last member drains", func(t *testing.T) {
		withFleet(t, 4, func(t *testing.T, f *fleet) {
			f.drain = 10 * time.Second
			f.join(1)
			f.settle()
			old := f.leave(0)
			time.Sleep(time.Second)
			early := f.start(5, block)
			time.Sleep(time.Second)
			early.cancel()
			refused(t, early)
			<-old.done
			f.shards, f.last = 5, make([]*tenure, 5)
			f.join(1)
			f.settle()
		})
	})
}

// Otherwise a member with another number of shards could be admitted while this one works.
func TestShardsEndWithTheMembership(t *testing.T) {
	withFleet(t, 4, func(t *testing.T, f *fleet) {
		f.join(1)
		f.settle()
		if _, err := f.members[0].ForceRelease(t.Context(), "g/members", 0); err != nil {
			t.Fatal(err)
		}
		if got := f.settle(); got.losses != 4 || got.moves != 4 {
			t.Errorf("%+v, want all four shards lost and taken again", got)
		}
	})
}

func TestShardFunctionIsCalledAgain(t *testing.T) {
	errBroken := errors.New("broken")
	for _, c := range []struct {
		name        string
		maxFailures int
		lasts       time.Duration
		result      error
		leavesAfter int // calls, or 0
	}{
		{name: "failures", result: errBroken, leavesAfter: 10},
		{name: "no limit", maxFailures: -1, result: errBroken},
		{name: "rare failures", maxFailures: 2, lasts: shardTTL, result: errBroken},
		{name: "success", maxFailures: 1},
	} {
		t.Run(c.name, func(t *testing.T) {
			withFleet(t, 1, func(t *testing.T, f *fleet) {
				f.cfg.MaxFailures = c.maxFailures
				calls := make(chan context.Context, 1000)
				m := f.start(1, func(ctx context.Context, _ *member, _ int) error {
					calls <- ctx
					time.Sleep(c.lasts)
					return c.result
				})
				first := <-calls
				f.join(1)
				time.Sleep(time.Minute)
				if second := <-calls; first.Err() == nil || dlm.LockFromContext(second) != dlm.LockFromContext(first) {
					t.Error("want the second call under the same lock, and the first call's context ended")
				}
				n := 2 + len(calls)
				if c.leavesAfter == 0 {
					if isDone(m.done) || n > 61 {
						t.Errorf("%d calls in a minute, Run has returned: %v; want a pause between calls", n, isDone(m.done))
					}
					return
				}
				if !isDone(m.done) || !errors.Is(m.err, errBroken) || n != c.leavesAfter {
					t.Fatalf("%d calls, want Run to return their error after %d", n, c.leavesAfter)
				}
				f.wantBalance()
			})
		})
	}
}

// Only the renewals decide whether a member keeps its shards.
func TestShardsStayOnASlowStore(t *testing.T) {
	for name, c := range map[string]struct {
		fault drivertest.Fault
		lasts time.Duration
	}{
		"reads fail":       {drivertest.Fault{Kind: drivertest.Fail, Op: drivertest.OpInspect}, time.Minute},
		"reads hang":       {drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpInspect}, time.Minute},
		"all calls slow":   {drivertest.Fault{Kind: drivertest.Delay, Delay: 3 * time.Second}, time.Minute},
		"all calls fail":   {drivertest.Fault{Kind: drivertest.Refuse}, shardTTL / 2},
		"all calls hang":   {drivertest.Fault{Kind: drivertest.Hang}, shardTTL / 3},
		"responses vanish": {drivertest.Fault{Kind: drivertest.Swallow}, shardTTL / 2},
	} {
		t.Run(name, func(t *testing.T) {
			withFleet(t, 12, func(t *testing.T, f *fleet) {
				f.join(3)
				f.settle()
				for _, m := range f.members {
					time.AfterFunc(c.lasts, m.Inject(c.fault).Remove)
				}
				time.Sleep(c.lasts)
				if got := f.settle(); got != (record{}) {
					t.Errorf("%+v, want no change", got)
				}
			})
		})
	}
}

// An acquisition can take many polls, as that of a new key does on a slow MySQL.
func TestShardsOfAHungMemberAreTakenOnASlowStore(t *testing.T) {
	for kind, named := range map[string]bool{"numbered": false, "named": true} {
		t.Run(kind, func(t *testing.T) {
			withSickFleet(t, 6, func(t *testing.T, f *sickFleet) {
				f.named = named
				healthy := f.start(behaviour{})
				defer sicknesses["hangs in its reads"](f)()
				defer healthy.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpAcquire, Delay: 3 * time.Second}).Remove()
				time.Sleep(2 * time.Minute)
				if got := f.shardsOf(healthy); len(got) != 6 {
					t.Errorf("the healthy member has the shards %v, want all", got)
				}
			})
		})
	}
}

// A member that took a free shard above its quota would have to pass it on.
func TestShardPatrolWaitsLongerOnASlowStore(t *testing.T) {
	withFleet(t, 6, func(t *testing.T, f *fleet) {
		const roundTrip = 3 * time.Second
		f.join(3)
		f.settle()
		for _, m := range f.members[1:] {
			defer m.Inject(drivertest.Fault{Kind: drivertest.Delay, Op: drivertest.OpInspect, Delay: roundTrip}).Remove()
		}
		slow := f.members[2].Inject(drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpAcquire})
		f.crash(0)
		time.Sleep(shardTTL + 16*roundTrip)
		slow.Remove()
		time.Sleep(2 * time.Minute)
		if got := f.wantBalance(); got.moves != 2 {
			t.Errorf("%d moves for the 2 shards of the crashed member", got.moves)
		}
	})
}

func TestShardsAtClose(t *testing.T) {
	withFleet(t, 2, func(t *testing.T, f *fleet) {
		m := f.start(2, func(ctx context.Context, _ *member, _ int) error {
			<-ctx.Done()
			wantLoss(t, context.Cause(ctx), dlm.ReasonClosed)
			time.Sleep(2 * time.Second)
			return nil
		})
		time.Sleep(shardPoll)
		other := open(t, f.store, nil)
		time.AfterFunc(time.Second, func() {
			if list, err := other.ListLocks(t.Context(), "g/", "", 0); len(list) != 3 {
				t.Errorf("while the functions stop, the store has %v, %v; want the member and its shards", list, err)
			}
		})
		if err := m.Close(t.Context()); err != nil {
			t.Error(err)
		}
		time.Sleep(2 * time.Second)
		if <-m.done; !errors.Is(m.err, dlm.ErrClosed) {
			t.Errorf("Run: %v, want ErrClosed", m.err)
		}
	})
}

func TestShardOwners(t *testing.T) {
	withFleet(t, 40, func(t *testing.T, f *fleet) {
		c := open(t, f.store, nil)
		g, err := dlm.NewShardGroup(c.Manager, "g", 40, nil)
		if err != nil {
			t.Fatal(err)
		}
		want := make([]dlm.ShardOwner, 40)
		if got, err := g.Owners(t.Context()); !slices.Equal(got, want) {
			t.Errorf("without members: %v, %v", got, err)
		}
		f.cfg.MemberID = strings.Repeat("x", 100)
		f.join(1)
		f.settle()
		for i, tenure := range f.last {
			want[i] = dlm.ShardOwner{MemberID: f.cfg.MemberID, Token: tenure.lock.Token}
		}
		if got, err := g.Owners(t.Context()); !slices.Equal(got, want) {
			t.Errorf("got %v, %v; want %v", got, err, want)
		}
		c.Inject(drivertest.Fault{Kind: drivertest.Fail, Key: "g/shards/7"})
		if got, err := g.Owners(t.Context()); got != nil || !errors.Is(err, drivertest.ErrFault) {
			t.Errorf("with a failed read: %v, %v", got, err)
		}
	})
}

func TestShardGroupRefusals(t *testing.T) {
	bubble(t, func(t *testing.T) {
		store := memlock.NewStore()
		plain := open(t, store, nil).Manager
		unrenewed := open(t, store, &dlm.LockConfig{AutoRenew: dlm.Off}).Manager
		blind := openVia(t, store, nil, func(b driver.Backend) driver.Backend {
			return drivertest.Hide(b, drivertest.Hidden{Inspector: true})
		}).Manager
		for _, c := range []struct {
			m      dlm.OptionsManager
			name   string
			shards int
			cfg    *dlm.ShardConfig
			want   string
		}{
			{nil, "g", 1, nil, "manager is nil"},
			{plain, "", 1, nil, "group name is empty"},
			{plain, strings.Repeat("g", 503), 11, nil, "last shard has 513 bytes"},
			{plain, "g", 0, nil, "shards is 0"},
			{plain, "g", 16385, nil, "shards is 16385"},
			{plain, "g", 1, &dlm.ShardConfig{TTL: -1}, "ShardConfig.TTL"},
			{plain, "g", 1, &dlm.ShardConfig{PollInterval: 1}, "ShardConfig.PollInterval"},
			{plain, "g", 1, &dlm.ShardConfig{BalanceDelay: 5}, "ShardConfig.BalanceDelay"},
			{plain, "g", 1, &dlm.ShardConfig{DrainTimeout: -1}, "ShardConfig.DrainTimeout"},
			{plain, "g", 1, &dlm.ShardConfig{MemberID: "a b"}, "ShardConfig.MemberID"},
			{plain, "g", 1, &dlm.ShardConfig{MemberID: strings.Repeat("x", 101)}, "ShardConfig.MemberID"},
			{unrenewed, "g", 1, nil, "AutoRenew is Off"},
			{open(t, store, &dlm.LockConfig{RenewInterval: time.Minute}).Manager, "g", 1, nil, "RenewInterval"},
			{blind, "g", 1, nil, "inspection"},
		} {
			_, err := dlm.NewShardGroup(c.m, c.name, c.shards, c.cfg)
			if errors.Is(err, dlm.ErrInvalid) == errors.Is(err, errors.ErrUnsupported) || !strings.Contains(err.Error(), c.want) {
				t.Errorf("got %v, want a refusal with %q", err, c.want)
			}
		}
		// A wrapper hides its manager until the member has joined.
		for m, want := range map[*dlm.Manager]error{unrenewed: dlm.ErrInvalid, blind: errors.ErrUnsupported} {
			g, err := dlm.NewShardGroup(struct{ dlm.OptionsManager }{m}, "g", 1, nil)
			if err == nil {
				err = g.Run(t.Context(), func(context.Context, int) error { return errors.New("called") })
			}
			if !errors.Is(err, want) {
				t.Errorf("through a wrapper: %v, want %v", err, want)
			}
		}
	})
}

// Under random changes and faults no shard has two owners, and the group recovers. A seed
// fixes the schedule, but not the members' jitter.
func TestShardsUnderFaults(t *testing.T) {
	for seed := range longtest.Pick[uint64](6, 300) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rnd := rand.New(rand.NewPCG(seed, 0))
			withFleet(t, 1+rnd.IntN(24), func(t *testing.T, f *fleet) {
				f.drain = time.Duration(rnd.IntN(3)) * time.Second
				for range 30 {
					f.disturb(rnd)
					time.Sleep(time.Duration(rnd.Int64N(int64(shardTTL / 3))))
				}
				time.Sleep(4 * shardTTL) // the last fault, and what it leaves in the store
				time.Sleep(maxJoinDelay) // the schedule can amount to a restart loop
				f.settle()
				if got := f.settle(); got != (record{}) {
					t.Errorf("%+v after the faults, want no change", got)
				}
			})
		})
	}
}

// disturb makes one random change, or starts a fault that lasts up to two TTLs.
func (f *fleet) disturb(rnd *rand.Rand) {
	if len(f.members) < 2 {
		f.join(2)
	}
	i, lasts := rnd.IntN(len(f.members)), time.Duration(rnd.Int64N(int64(2*shardTTL)))
	m := f.members[i]
	switch rnd.IntN(8) {
	case 0, 1:
		f.join(1)
	case 2:
		f.leave(i)
	case 3:
		f.crash(i)
	case 4: // a pause: the responses arrive afterwards, and are stale by then
		time.AfterFunc(lasts, m.Inject(drivertest.Fault{Kind: drivertest.HangAfter}).Remove)
	default:
		kinds := []drivertest.FaultKind{drivertest.Swallow, drivertest.Swallow, drivertest.Hang, drivertest.Refuse, drivertest.Delay}
		ops := []drivertest.Op{"", drivertest.OpAcquire, drivertest.OpExtend, drivertest.OpRelease, drivertest.OpWithdraw, drivertest.OpInspect}
		fault := drivertest.Fault{Kind: kinds[rnd.IntN(len(kinds))], Op: ops[rnd.IntN(len(ops))], Delay: lasts / 8}
		time.AfterFunc(lasts, m.Inject(fault).Remove)
	}
}
