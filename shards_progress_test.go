package dlm_test

import (
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"sync/atomic"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/internal/longtest"
)

const (
	// maxBackoff is the longest pause before a function that has failed is called again.
	maxBackoff = 5 * time.Second
	// maxJoinDelay is the longest wait of a new member after a restart loop.
	maxJoinDelay = 8 * shardTTL
)

// sickness adds a sick member to a fleet. Its result, if any, ends a restart loop.
type sickness func(f *sickFleet) (end func())

func failing(b behaviour) sickness {
	return func(f *sickFleet) func() { return f.supervise(b, time.Hour, f.kill) }
}

func killedEvery(d time.Duration) sickness {
	return func(f *sickFleet) func() { return f.supervise(behaviour{}, d, f.kill) }
}

// withFault is a member whose requests have a fault from some time after its start.
func withFault(after time.Duration, fault drivertest.Fault) sickness {
	return func(f *sickFleet) func() {
		w := f.start(behaviour{uncounted: true})
		time.Sleep(after)
		return w.Inject(fault).Remove
	}
}

var sicknesses = map[string]sickness{
	"fails everything and is restarted": failing(behaviour{fails: everyShard}),
	"fails everything slowly":           failing(behaviour{fails: everyShard, failAfter: 3 * time.Second}),
	"fails everything without a limit": func(f *sickFleet) func() {
		f.cfg.MaxFailures = -1
		return f.start(behaviour{fails: everyShard}).cancel
	},
	"fails one shard": func(f *sickFleet) func() {
		var first atomic.Pointer[string]
		return f.start(behaviour{fails: func(shard string) bool {
			first.CompareAndSwap(nil, &shard)
			return *first.Load() == shard
		}}).cancel
	},
	"is killed every 2s":  killedEvery(2 * time.Second),
	"is killed every 10s": killedEvery(10 * time.Second),
	"is stopped every 8s": func(f *sickFleet) func() {
		return f.supervise(behaviour{}, 8*time.Second, func(w *worker) {
			w.cancel()
			<-w.done
		})
	},
	"hangs in its reads":    withFault(time.Millisecond, drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpInspect}),
	"hangs in its requests": withFault(time.Millisecond, drivertest.Fault{Kind: drivertest.Hang, Op: drivertest.OpAcquire}),
	"hangs altogether":      withFault(10*time.Second, drivertest.Fault{Kind: drivertest.Hang}),
}

// With all defaults, healthy members run 95 % of the shards' time beside any sick member. A
// seed fixes the fleet and the schedule, but not the members' jitter.
func TestShardsProgressBesideASickMember(t *testing.T) {
	for name, sick := range sicknesses {
		for seed := range longtest.Pick[uint64](1, 24) {
			t.Run(fmt.Sprint(name, "/seed=", seed), func(t *testing.T) {
				rnd := rand.New(rand.NewPCG(seed, 0))
				shards, healthy, headStart := 6, 2, time.Duration(0)
				if seed > 0 {
					shards, healthy, headStart = 3+rnd.IntN(30), 2+rnd.IntN(4), time.Duration(rnd.IntN(3))*shardTTL
				}
				withSickFleet(t, shards, func(t *testing.T, f *sickFleet) {
					f.named = seed%2 == 1
					f.startAll(healthy, behaviour{})
					time.Sleep(headStart)
					defer sick(f)()
					share := f.measure(10*time.Minute, f.shards)
					t.Logf("%d healthy members ran %.1f %% of the time of %d shards", healthy, 100*share, shards)
					if share < 0.95 {
						t.Error("want at least 95 %")
					}
				})
			})
		}
	}
}

// A sickness that takes minutes to show costs those minutes once.
func TestShardsProgressBesideASlowSickness(t *testing.T) {
	for name, sick := range map[string]sickness{
		"fails after 30s":     failing(behaviour{fails: everyShard, failAfter: 30 * time.Second}),
		"is killed every 60s": killedEvery(time.Minute),
	} {
		t.Run(name, func(t *testing.T) {
			withSickFleet(t, 6, func(t *testing.T, f *sickFleet) {
				f.startAll(2, behaviour{})
				defer sick(f)()
				share := f.measure(30*time.Minute, f.shards)
				t.Logf("healthy members ran %.1f %% of the time", 100*share)
				if share < 0.95 {
					t.Error("want at least 95 %")
				}
			})
		})
	}
}

// An outage of the application ends no member and moves no shard.
func TestShardsOutlastAnOutage(t *testing.T) {
	for _, shards := range []int{3, 6, 40} {
		for _, before := range []time.Duration{2 * shardPoll, time.Minute} {
			t.Run(fmt.Sprint(shards, " shards/after ", before), func(t *testing.T) {
				withSickFleet(t, shards, func(t *testing.T, f *sickFleet) {
					workers := f.startAll(3, behaviour{})
					time.Sleep(before + shardPoll)
					f.failAll(40 * time.Second)
					time.Sleep(maxBackoff)
					if share, moves := f.measure(time.Minute, f.shards), f.takeMoves(); share != 1 || len(moves) > 0 {
						t.Errorf("afterwards the shards ran %v of the time, and the moves are %v", share, moves)
					}
					f.wantBalance(workers)
					if marks := workers[0].holders(t, "g/members"); len(marks) != len(workers) {
						t.Errorf("the members still hold %v", marks)
					}
				})
			})
		}
	}
}

// In a long outage the members try each other's shards, and a standby tries them too.
func TestShardsOutlastALongOutage(t *testing.T) {
	for _, shards := range []int{1, 9} {
		withSickFleet(t, shards, func(t *testing.T, f *sickFleet) {
			workers := f.startAll(3, behaviour{})
			time.Sleep(time.Minute)
			f.failAll(5 * time.Minute)
			time.Sleep(maxBackoff)
			if share := f.measure(6*time.Minute, f.shards); share < 0.95 {
				t.Errorf("afterwards %d shards ran %v of the time", shards, share)
			}
			f.wantBalance(workers)
		})
	}
}

// A shard that fails everywhere is tried by each member, and disturbs no other shard.
func TestShardThatFailsEverywhere(t *testing.T) {
	withSickFleet(t, 7, func(t *testing.T, f *sickFleet) {
		var broken atomic.Bool
		broken.Store(true)
		workers := f.startAll(3, behaviour{fails: func(shard string) bool { return shard == "0" && broken.Load() }})
		time.Sleep(2 * shardPoll)
		share, moves := f.measure(10*time.Minute, f.shards[1:]), f.takeMoves()
		if share != 1 || len(moves) != 1 {
			t.Errorf("the other shards ran %v of the time, and the moves are %v", share, moves)
		}
		calls := 0
		for i, w := range workers {
			failures := w.events.of(dlm.EventShardFailed)
			if len(failures) == 0 || failures[0].Key != "g/shards/0" || !errors.Is(failures[0].Err, errShard) {
				t.Errorf("worker %d has observed %v, want failures of the shard", i, failures)
			}
			calls += len(failures)
		}
		if calls > 600 {
			t.Errorf("%d calls, want less than one a second", calls)
		}
		broken.Store(false)
		time.Sleep(6 * time.Minute)
		f.wantBalance(workers)
	})
}

// Each shard ends up with the only member that can run it, however they are divided at first.
func TestShardsFindTheMemberThatCanRunThem(t *testing.T) {
	for _, shards := range []int{2, 4, 24} {
		withSickFleet(t, shards, func(t *testing.T, f *sickFleet) {
			var failing [2]atomic.Pointer[[]string]
			var workers []*worker
			for i := range failing {
				failing[i].Store(new([]string))
				workers = append(workers, f.start(behaviour{fails: func(shard string) bool { return slices.Contains(*failing[i].Load(), shard) }}))
			}
			time.Sleep(shardTTL)
			for i, w := range workers {
				failing[i].Store(new(f.shardsOf(w)))
			}
			f.failAll(shardPoll)
			time.Sleep(3 * time.Minute)
			if share := f.measure(5*time.Minute, f.shards); share < 0.95 {
				t.Errorf("%d shards ran %v of the time", shards, share)
			}
		})
	}
}

// A member that has recovered gets its share back.
func TestShardMemberRecovers(t *testing.T) {
	withSickFleet(t, 6, func(t *testing.T, f *sickFleet) {
		var broken atomic.Bool
		sick := f.start(behaviour{fails: func(string) bool { return broken.Load() }})
		healthy := f.startAll(2, behaviour{})
		time.Sleep(shardTTL)
		broken.Store(true)
		f.failAll(time.Millisecond)
		time.Sleep(5 * shardPoll)
		f.wantBalance(healthy)
		broken.Store(false)
		time.Sleep(15 * shardPoll)
		f.wantBalance(append(healthy, sick))
	})
}

// The exits that supervisors rely on: a limit that the user has set, and a member on which nothing has worked.
func TestShardMemberLeavesAfterFailures(t *testing.T) {
	for _, c := range []struct {
		name                         string
		maxFailures, shards, healthy int
		failAfter                    time.Duration
		want                         int // failures of one shard
	}{
		{name: "alone", shards: 3, want: 10},
		{name: "slow failures", shards: 3, failAfter: 2 * time.Second, want: 10},
		{name: "beside healthy members", shards: 6, healthy: 2, want: 10},
		{name: "with one shard", shards: 3, healthy: 2, want: 10},
		{name: "a limit", maxFailures: 12, shards: 6, healthy: 2, want: 12},
	} {
		t.Run(c.name, func(t *testing.T) {
			withSickFleet(t, c.shards, func(t *testing.T, f *sickFleet) {
				f.cfg.MaxFailures = c.maxFailures
				f.startAll(c.healthy, behaviour{})
				w := f.start(behaviour{fails: everyShard, failAfter: c.failAfter})
				time.Sleep(time.Minute)
				failures, most := map[string]int{}, 0
				for _, e := range w.events.of(dlm.EventShardFailed) {
					failures[e.Key]++
					most = max(most, failures[e.Key])
				}
				if !isDone(w.done) || !errors.Is(w.err, errShard) || most != c.want {
					t.Errorf("the failures are %v, want Run to return the error after %d", failures, c.want)
				}
			})
		})
	}
}

// If the function works nowhere, all members leave, even those that had no shard at first.
func TestShardMembersAllLeaveIfNothingWorks(t *testing.T) {
	for _, shards := range []int{1, 3, 8} {
		withSickFleet(t, shards, func(t *testing.T, f *sickFleet) {
			var workers []*worker
			for range 3 {
				workers = append(workers, f.start(behaviour{fails: everyShard}))
				time.Sleep(2 * shardPoll)
			}
			time.Sleep(2 * time.Minute)
			for i, w := range workers {
				if !isDone(w.done) || !errors.Is(w.err, errShard) {
					t.Errorf("with %d shards, worker %d has not left with the error", shards, i)
				}
			}
		})
	}
}

// A member that gets a shard back while its last call still hangs passes the shard on.
func TestShardWithAHungCallIsPassedOn(t *testing.T) {
	withSickFleet(t, 6, func(t *testing.T, f *sickFleet) {
		hung := f.start(behaviour{hangs: true})
		time.Sleep(shardTTL)
		key := "g/shards/" + f.shardsOf(hung)[0]
		if _, err := hung.ForceRelease(t.Context(), "g/members", hung.events.of(dlm.EventAcquired)[0].Token); err != nil {
			t.Fatal(err)
		}
		time.Sleep(time.Minute)
		other := f.start(behaviour{})
		time.Sleep(shardTTL)
		if share := f.measure(5*time.Minute, f.shards); share != 1 {
			t.Errorf("the shards ran %v of the time", share)
		}
		f.wantBalance([]*worker{other})
		if !slices.ContainsFunc(hung.events.of(dlm.EventShardFailed), func(e dlm.Event) bool { return e.Key == key }) {
			t.Error("the hung call was not reported")
		}
	})
}

// After a restart loop, a new member earns its share by staying up, unless it is needed.
func TestShardMemberEarnsItsShare(t *testing.T) {
	for _, c := range []struct {
		name string
		then func(f *sickFleet, old *worker) (staying []*worker)
	}{
		{"by staying up", func(_ *sickFleet, old *worker) []*worker {
			time.Sleep(maxJoinDelay)
			return []*worker{old}
		}},
		{"as a replacement", func(_ *sickFleet, old *worker) []*worker {
			old.cancel()
			time.Sleep(3 * shardPoll)
			return nil
		}},
		{"after a crash", func(f *sickFleet, old *worker) []*worker {
			f.kill(old)
			time.Sleep(shardTTL + 2*shardPoll)
			return nil
		}},
	} {
		t.Run(c.name, func(t *testing.T) {
			withSickFleet(t, 6, func(t *testing.T, f *sickFleet) {
				old := f.start(behaviour{})
				end := killedEvery(20 * time.Second)(f)
				time.Sleep(2 * time.Minute)
				end()
				added := f.start(behaviour{})
				time.Sleep(25 * time.Second)
				f.wantBalance([]*worker{old})
				f.wantBalance(append(c.then(f, old), added))
			})
		})
	}
}

// A new member does not wait while the only other one fails a shard.
func TestShardMemberJoinsForAFailingShard(t *testing.T) {
	withSickFleet(t, 6, func(t *testing.T, f *sickFleet) {
		var broken atomic.Bool
		f.start(behaviour{fails: func(shard string) bool { return shard == "0" && broken.Load() }})
		end := killedEvery(20 * time.Second)(f)
		time.Sleep(2 * time.Minute)
		end()
		added := f.start(behaviour{})
		broken.Store(true)
		f.failAll(time.Millisecond)
		time.Sleep(shardTTL)
		if shards := f.shardsOf(added); !slices.Contains(shards, "0") {
			t.Errorf("the new member works on %v", shards)
		}
	})
}

func TestSmallShardGroupsSpread(t *testing.T) {
	const groups = 30
	for _, shards := range []int{1, 4} {
		var larger [3]int // how often each worker has had the larger share
		for group := range groups {
			withSickFleet(t, shards, func(_ *testing.T, f *sickFleet) {
				f.group = fmt.Sprint("group-", group)
				var workers []*worker
				for range larger {
					workers = append(workers, f.start(behaviour{}))
					time.Sleep(balanceDelay + 4*shardPoll)
				}
				f.wantBalance(workers)
				for i, w := range workers {
					larger[i] += len(f.shardsOf(w)) - shards/len(workers)
				}
			})
		}
		if slices.Min(larger[:]) < groups/6 {
			t.Errorf("with %d shards, the larger shares are divided as %v; want at least half of an equal part for each", shards, larger)
		}
	}
}
