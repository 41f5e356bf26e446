package dlm_test

import (
	"context"
	"errors"
	"fmt"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/longtest"
)

func withNamedFleet(t *testing.T, shards int, test func(t *testing.T, f *sickFleet)) {
	t.Helper()
	withSickFleet(t, shards, func(t *testing.T, f *sickFleet) {
		f.named = true
		test(t, f)
	})
}

func (f *sickFleet) setShards(w *worker, shards []string) {
	f.t.Helper()
	if err := w.named.SetShards(shards); err != nil {
		f.t.Fatal(err)
	}
}

// fewestMoves returns how many shards must change hands to balance the fleet's list.
func (f *sickFleet) fewestMoves(workers []*worker) (moves int) {
	var kept []int
	for _, w := range workers {
		kept = append(kept, len(slices.DeleteFunc(f.shardsOf(w), func(s string) bool { return !slices.Contains(f.shards, s) })))
	}
	slices.Sort(kept)
	for i, n := range kept {
		moves += max(n-(len(f.shards)+i)/len(workers), 0)
	}
	return moves
}

// With all defaults, a change of the list moves only the shards that the balance requires.
func TestNamedShardsFollowTheList(t *testing.T) {
	for seed := range longtest.Pick[uint64](4, 200) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rnd := rand.New(rand.NewPCG(seed, 0))
			withNamedFleet(t, rnd.IntN(16), func(t *testing.T, f *sickFleet) {
				workers := f.startAll(2+rnd.IntN(3), behaviour{})
				time.Sleep(shardTTL)
				for change := range 12 {
					rnd.Shuffle(len(f.shards), func(i, j int) { f.shards[i], f.shards[j] = f.shards[j], f.shards[i] })
					f.shards = f.shards[min(rnd.IntN(3), len(f.shards)):]
					for i := range rnd.IntN(3) {
						f.shards = append(f.shards, fmt.Sprintf("tenant %d/%d", change, i))
					}
					want := f.fewestMoves(workers)
					for _, w := range workers {
						f.setShards(w, f.shards)
					}
					time.Sleep(shardTTL)
					f.wantBalance(workers)
					if moves := f.takeMoves(); len(moves) != want {
						t.Fatalf("change %d has moved %v, want %d moves", change, moves, want)
					}
				}
			})
		})
	}
}

// Members that disagree share no shard, run every shard of either list, and come to rest.
func TestNamedShardsWithDifferentLists(t *testing.T) {
	withNamedFleet(t, 8, func(t *testing.T, f *sickFleet) {
		workers := f.startAll(2, behaviour{})
		time.Sleep(shardTTL)
		f.shards = append(f.shards, "a", "b", "c", "d", "members")
		f.setShards(workers[0], f.shards[4:])
		time.Sleep(3 * time.Minute)
		f.takeMoves()
		if share, moves := f.measure(time.Minute, f.shards), f.takeMoves(); share != 1 || len(moves) > 0 {
			t.Errorf("the shards ran %v of the time, and the moves are %v", share, moves)
		}
		owners, err := workers[0].named.Owners(t.Context())
		if err != nil || len(owners) != 9 || owners["a"].MemberID != "worker-1" {
			t.Errorf("Owners: %v, %v", owners, err)
		}
	})
}

// keyRefuser refuses one key, as a policy can.
type keyRefuser struct {
	dlm.OptionsManager
	key string
}

func (m keyRefuser) Acquire(ctx context.Context, key string, ttl time.Duration, opts *dlm.AcquireOptions) (*dlm.Lock, error) {
	if key == m.key {
		return nil, dlm.ErrInvalid
	}
	return m.OptionsManager.Acquire(ctx, key, ttl, opts)
}

func TestNamedShardThatIsRefusedStopsNoOther(t *testing.T) {
	withNamedFleet(t, 3, func(t *testing.T, f *sickFleet) {
		c := open(t, f.store, nil)
		g, err := dlm.NewNamedShardGroup(keyRefuser{c.Manager, "g/shards/0"}, "g", f.shards, nil)
		if err != nil {
			t.Fatal(err)
		}
		ctx, cancel := context.WithTimeout(t.Context(), time.Minute)
		defer cancel()
		err = g.Run(ctx, func(ctx context.Context, shard string) error { return f.work(ctx, &worker{}, shard) })
		if failures := c.events.of(dlm.EventShardFailed); err != nil || len(f.locks) != 2 || len(failures) == 0 {
			t.Errorf("Run: %v, after work on %v and %d reported failures", err, f.locks, len(failures))
		}
	})
}

func TestNamedShardRefusals(t *testing.T) {
	withNamedFleet(t, 2, func(t *testing.T, f *sickFleet) {
		w := f.start(behaviour{})
		for want, list := range map[string][]string{
			"is empty":         {"a", ""},
			"not valid UTF-8":  {"\xff"},
			"has 513 bytes":    {strings.Repeat("x", 504)},
			"has 16385 shards": newSickFleet(t, 16385).shards,
		} {
			if err := w.named.SetShards(list); !errors.Is(err, dlm.ErrInvalid) || !strings.Contains(err.Error(), want) {
				t.Errorf("got %v, want a refusal with %q", err, want)
			}
		}
		time.Sleep(shardPoll)
		f.named = false
		numbered := f.start(behaviour{})
		time.Sleep(shardPoll)
		if !isDone(numbered.done) || !errors.Is(numbered.err, dlm.ErrInvalid) || !strings.Contains(numbered.err.Error(), "has named shards") {
			t.Errorf("a member with numbered shards: %v", numbered.err)
		}
		f.wantBalance([]*worker{w})
	})
}
