package shard_test

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"reflect"
	"slices"
	"testing"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/internal/shard"
)

// model is a store and its members. Each shard is a queue, whose head holds it.
type model struct {
	rnd              *rand.Rand
	queues           [][]shard.Name
	staying, leaving []shard.Name
	grants           int
}

func (m *model) join() { m.staying = append(m.staying, shard.NewName("m")) }

// remove takes a random member out of the group, and returns it.
func (m *model) remove() shard.Name {
	i := m.rnd.IntN(len(m.staying))
	name := m.staying[i]
	m.staying = slices.Delete(m.staying, i, i+1)
	return name
}

func (m *model) leave() { m.leaving = append(m.leaving, m.remove()) }

func (m *model) crash() {
	name := m.remove()
	for i := range m.queues {
		m.dequeue(i, name)
	}
}

func (m *model) dequeue(i int, name shard.Name) {
	at := slices.Index(m.queues[i], name)
	if at < 0 {
		return
	}
	m.queues[i] = slices.Delete(m.queues[i], at, at+1)
	if at == 0 && len(m.queues[i]) > 0 {
		m.grants++
	}
}

func (m *model) read(i int, quotas shard.Quotas) shard.State {
	var info driver.KeyInfo
	for at, name := range m.queues[i] {
		if at == 0 {
			info.Holders = append(info.Holders, driver.HolderInfo{Owner: string(name) + "/x"})
		} else {
			info.Waiters = append(info.Waiters, driver.WaiterInfo{Owner: string(name) + "/x"})
		}
	}
	return shard.ReadState(i, &info, quotas)
}

// plan returns a member's steps. It reads shards in a random order until the plan is done.
func (m *model) plan(name shard.Name) shard.Steps {
	v := &shard.View{Self: name, Quotas: shard.Divide(len(m.queues), m.staying), Held: map[int]bool{}, Waiting: map[int]bool{}}
	for i, queue := range m.queues {
		if at := slices.Index(queue, name); at == 0 {
			v.Held[i] = true
		} else if at > 0 {
			v.Waiting[i] = true
		}
	}
	steps := shard.Plan(v)
	for batch := range slices.Chunk(m.rnd.Perm(len(m.queues)), 1+len(m.queues)/3) {
		if steps.Done {
			break
		}
		for _, i := range batch {
			v.Seen = append(v.Seen, m.read(i, v.Quotas))
		}
		v.Complete = len(v.Seen) == len(m.queues)
		steps = shard.Plan(v)
	}
	return steps
}

func (m *model) apply(name shard.Name, steps shard.Steps) {
	for _, i := range steps.Withdraw {
		if slices.Index(m.queues[i], name) > 0 {
			m.dequeue(i, name)
		}
	}
	for _, i := range steps.Give {
		m.dequeue(i, name)
	}
	for _, s := range steps.Take {
		switch {
		case len(m.queues[s.Shard]) == 0:
			m.grants++
		case s.Free:
			continue
		}
		m.queues[s.Shard] = append(m.queues[s.Shard], name)
	}
}

// settle lets the members act until none has a step. Up to together members plan on the same
// state of the store, as they do when their polls coincide.
func (m *model) settle(t *testing.T, together int) {
	t.Helper()
	for range 50 {
		members := slices.Concat(m.staying, m.leaving)
		m.rnd.Shuffle(len(members), func(i, j int) { members[i], members[j] = members[j], members[i] })
		acted := false
		for group := range slices.Chunk(members, together) {
			var plans []shard.Steps
			for _, name := range group {
				plans = append(plans, m.plan(name))
			}
			for i, steps := range plans {
				acted = acted || len(steps.Take)+len(steps.Withdraw)+len(steps.Give) > 0
				m.apply(group[i], steps)
			}
		}
		if !acted {
			m.leaving = nil
			return
		}
	}
	t.Fatal("the members still act after 50 rounds")
}

// shares returns how many shards each staying member holds, and checks that nothing else is in the store.
func (m *model) shares(t *testing.T) []int {
	t.Helper()
	shares := make([]int, len(m.staying))
	for i, queue := range m.queues {
		if len(queue) != 1 || !slices.Contains(m.staying, queue[0]) {
			t.Fatalf("shard %d has the queue %v, want one staying member", i, queue)
		}
		shares[slices.Index(m.staying, queue[0])]++
	}
	return shares
}

// fewestMoves returns how many shards must change hands for any balanced result. It does
// not use the quotas: it gives the larger shares to those who hold most.
func (m *model) fewestMoves() int {
	held := make(map[shard.Name]int)
	for _, queue := range m.queues {
		if len(queue) > 0 && slices.Contains(m.staying, queue[0]) {
			held[queue[0]]++
		}
	}
	counts := slices.Sorted(maps.Values(held))
	slices.Reverse(counts)
	shards, members := len(m.queues), len(m.staying)
	moves := shards
	for i, count := range counts {
		share := shards / members
		if i < shards%members {
			share++
		}
		moves -= min(count, share)
	}
	return moves
}

// After any few joins, leaves and crashes, the members end up balanced to within one, with
// the fewest moves that any planner could make.
func TestPlanBalancesWithFewestMoves(t *testing.T) {
	t.Parallel()
	for seed := range longtest.Pick[uint64](60, 5000) {
		t.Run(fmt.Sprint("seed=", seed), func(t *testing.T) {
			rnd := rand.New(rand.NewPCG(seed, 0))
			m := &model{rnd: rnd, queues: make([][]shard.Name, 1+rnd.IntN(48))}
			for range 12 {
				for range 1 + rnd.IntN(3) {
					if len(m.staying) < 2 {
						m.join()
					} else {
						[]func(){m.join, m.join, m.leave, m.crash}[rnd.IntN(4)]()
					}
				}
				want := m.fewestMoves()
				m.grants = 0
				m.settle(t, 1+rnd.IntN(len(m.staying)))
				if shares := m.shares(t); slices.Max(shares)-slices.Min(shares) > 1 {
					t.Fatalf("the shares are %v, want them within one of each other", shares)
				}
				if m.grants != want {
					t.Fatalf("%d shards moved, want %d", m.grants, want)
				}
			}
		})
	}
}

func TestPlan(t *testing.T) {
	t.Parallel()
	set := func(shards ...int) map[int]bool {
		s := make(map[int]bool)
		for _, i := range shards {
			s[i] = true
		}
		return s
	}
	free := shard.State{Shard: 3, Free: true}
	ofB := []shard.State{{Shard: 0, Holder: "b"}, {Shard: 1, Holder: "b"}, {Shard: 2, Holder: "b"}}
	for _, c := range []struct {
		name string
		view shard.View // of a, which shares four shards with b
		want shard.Steps
	}{
		{"at its quota, a member needs no read", shard.View{Held: set(0, 1)}, shard.Steps{Done: true}},
		{
			"at its quota, it gives nothing up",
			shard.View{Held: set(0, 1), Seen: []shard.State{{Shard: 1, Holder: "a", Successor: "b"}}},
			shard.Steps{Done: true},
		},
		{
			"above its quota, it waits for a successor",
			shard.View{Held: set(0, 1, 2), Seen: []shard.State{{Shard: 2, Holder: "a"}}, Complete: true},
			shard.Steps{},
		},
		{
			"it gives up only its surplus",
			shard.View{Held: set(0, 1, 2), Seen: []shard.State{{Shard: 2, Holder: "a", Successor: "b"}, {Shard: 0, Holder: "a", Successor: "b"}}},
			shard.Steps{Give: []int{2}, Done: true},
		},
		{"an orphan comes before a surplus", shard.View{Held: set(9), Seen: append(ofB, free)}, shard.Steps{Take: []shard.State{free}, Done: true}},
		{"a patient member takes only orphans", shard.View{Patient: true, Seen: append(ofB, free)}, shard.Steps{Take: []shard.State{free}}},
		{"a partial view withdraws nothing", shard.View{Held: set(9), Waiting: set(0), Seen: ofB[:2]}, shard.Steps{}},
		{
			"a request for a shard that stays is withdrawn",
			shard.View{Held: set(9), Waiting: set(0), Seen: ofB[:2], Complete: true},
			shard.Steps{Withdraw: []int{0}},
		},
	} {
		c.view.Self, c.view.Quotas = "a", shard.Divide(4, []shard.Name{"a", "b"})
		if got := shard.Plan(&c.view); fmt.Sprint(got) != fmt.Sprint(c.want) {
			t.Errorf("%s: got %+v, want %+v", c.name, got, c.want)
		}
	}
}

func TestAdmit(t *testing.T) {
	t.Parallel()
	roster := shard.Roster{{Name: "a", Shards: 8, Leaving: true}, {Name: "b", Shards: 8}, {Name: "c", Shards: 9}, {Name: "d", Shards: 8}}
	want := map[shard.Name]shard.Admission{
		"a": shard.Admitted, "b": shard.Admitted, "c": shard.Refused,
		"d":      shard.Undecided, // c would be admitted if a and b left
		"absent": shard.Undecided,
	}
	for name, admission := range want {
		if got := roster.Admit(name); got != admission {
			t.Errorf("Admit(%s) is %d, want %d", name, got, admission)
		}
	}
	if got := roster.Staying(8); !reflect.DeepEqual(got, []shard.Name{"b", "d"}) {
		t.Errorf("the staying members are %v, want b and d", got)
	}
}
