package raftlock

import (
	"context"
	"fmt"
	"math/rand/v2"
	"slices"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/longtest"
)

// In each round, an operator stops some hosts, moves and wipes some of those, and
// starts a majority of the voters. The other hosts stay down, and so grow stale, or
// start with wrong peers. There must be a leader, and no node may grant a held key.
func TestRandomOperatorActions(t *testing.T) {
	for seed := range longtest.Seeds(t, 1, 20) {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *testCluster) {
				o := &operator{testCluster: c, t: t, rnd: rand.New(rand.NewPCG(seed, 3)), addr: [5]int{0, 1, 2, 3, 4}}
				for range longtest.Pick(5, 12) {
					o.round()
				}
			})
		})
	}
}

type operator struct {
	*testCluster
	t     *testing.T
	rnd   *rand.Rand
	addr  [5]int // by host
	lease driver.Lease
}

func (o *operator) runs(i int) bool { return o.node(i) != nil && o.node(i).ctx.Err() == nil }

func (o *operator) oneIn(n int) bool { return o.rnd.IntN(n) == 0 }

func (o *operator) leader() (leader int) {
	eventually(o.t, "there is a leader", func() bool {
		leader = slices.IndexFunc([]int{0, 1, 2, 3, 4}, func(i int) bool {
			return o.runs(i) && o.node(i).Stats().Leader && !o.node(i).cfg.standalone()
		})
		return leader >= 0
	})
	return leader
}

func (o *operator) round() {
	leader := o.leader()
	next := grant(o.t, o.backend(leader), fmt.Sprint("after", o.lease.Token), "a")
	if next.Token <= o.lease.Token {
		o.t.Fatalf("token %d follows %d", next.Token, o.lease.Token)
	}
	o.lease = next
	voters := o.node(leader).votersExcept("")
	majority := slices.DeleteFunc(o.rnd.Perm(5), func(i int) bool {
		return !slices.ContainsFunc(voters, func(m member) bool { return m.ID == o.disks[i].identity.Node })
	})
	if len(majority) <= len(voters)/2 {
		o.t.Fatalf("only the hosts %v have the disks of the voters %v", majority, voters)
	}
	majority = majority[:len(voters)/2+1]
	o.t.Logf("voters %v, majority %v", voters, majority)

	o.rearrange(majority)
	o.restart(majority, voters)
	o.wantKeyHeld()
	ctx, cancel := context.WithTimeout(o.t.Context(), 30*time.Second)
	defer cancel()
	for _, i := range majority {
		must(o.t, o.node(i).WaitReady(ctx))
	}
	must(o.t, extend(o.backend(majority[0]), o.lease))
	time.Sleep(2 * time.Second) // nodes join
	if members := o.node(o.leader()).members(); len(members) > 3 && o.oneIn(2) {
		victim := members[o.rnd.IntN(len(members))]
		o.t.Logf("remove %v: %v", victim, o.node(majority[0]).RemoveMember(o.t.Context(), victim.ID))
	}
	time.Sleep(2 * time.Second)
	o.wantKeyHeld()
	o.wantDistinctNames()
}

func (o *operator) rearrange(majority []int) {
	var stopped []int
	for i := range o.addr {
		if !o.runs(i) || o.oneIn(2) || o.node(i).cfg.standalone() {
			o.kill(i)
			stopped = append(stopped, i)
		}
	}
	for _, i := range stopped {
		if !slices.Contains(majority, i) && o.oneIn(3) {
			o.t.Logf("wipe n%d", i)
			o.wipe(i)
		}
		switch other, free := stopped[o.rnd.IntN(len(stopped))], o.rnd.IntN(9); {
		case o.oneIn(4):
			o.addr[i], o.addr[other] = o.addr[other], o.addr[i]
		case o.oneIn(3) && !slices.Contains(o.addr[:], free):
			o.addr[i] = free
		}
	}
}

func (o *operator) restart(majority []int, voters []member) {
	var right []int
	for _, i := range majority {
		right = append(right, o.addr[i])
	}
	for _, i := range o.rnd.Perm(5) {
		peers, needed := right, slices.Contains(majority, i)
		if o.runs(i) || !needed && o.oneIn(2) {
			continue
		}
		last, _ := o.disks[i].LastIndex()
		expected := slices.ContainsFunc(voters, func(m member) bool { return m.Addr == addrOf(o.addr[i]) && !o.exists(m.ID) })
		switch {
		case needed || o.oneIn(2):
		case last == 0 && expected: // elsewhere nobody could tell that it is no new cluster
			peers = nil
		default:
			peers = []int{(o.addr[i] + 1 + o.rnd.IntN(8)) % 9}
		}
		o.t.Logf("start n%d at %s with the peers %v, counted from 0", i, addrOf(o.addr[i]), peers)
		o.startAt(i, o.addr[i], withPeers(peers...))
	}
}

func (o *operator) exists(id string) bool {
	return slices.ContainsFunc(o.disks[:], func(d *memDisk) bool { return d.identity.Node == id })
}

func (o *operator) wantKeyHeld() {
	results := make(chan error, len(o.nodes))
	for i := range o.nodes {
		go func() {
			if !o.runs(i) {
				results <- errStopped
				return
			}
			results <- tryAcquire(o.backend(i), o.lease.Key, "b")
		}()
	}
	for range o.nodes {
		if <-results == nil {
			o.t.Error("the key has a second holder")
		}
	}
}

func (o *operator) wantDistinctNames() {
	seen := make(map[string]bool)
	for _, m := range o.node(o.leader()).members() {
		if seen[m.Name] {
			o.t.Fatalf("two members are named %s", m.Name)
		}
		seen[m.Name] = true
	}
}
