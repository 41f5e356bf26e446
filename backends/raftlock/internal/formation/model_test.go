package formation

import (
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"os"
	"runtime/debug"
	"slices"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/internal/longtest"
)

// These properties hold in every state of the model in world_test.go:
//
//  1. If every start had the right settings, no cluster grants while another has leases.
//  2. Otherwise two nodes of different clusters grant together only if one of the
//     exceptions below applies to each.
//  3. A cluster does not grant while another has the leases that it had
//     - when this one was created with PauseIfEmpty or a backup,
//     - when a founder of this one met it, or
//     - when this one was a cluster of one, and met it at a listed address,
//     unless the node that met it has been emptied or given other peers since. A node
//     without a vote follows its leader in this only once it has asked for one.
//  4. Once the nodes have come to rest, a majority of several voters grants unless it is
//     paused, or another cluster has had several members.
//  5. From there, the runbooks always lead to one cluster that grants on all hosts.

// pair is a node that grants, and one of another cluster that does too.
type pair struct {
	*world
	x, y   int
	atRest bool // all surveys and claims have arrived
}

func (p pair) alone() bool { return p.at(p.x).alone() }

func (p pair) lists() bool { return p.at(p.x).lists(addrs[p.y]) }

func (p pair) inContact() bool { return p.atRest && p.reaches(p.x, p.y) }

func (p pair) claimed() bool {
	return slices.ContainsFunc(p.hosts[p.y].members, func(m Member) bool { return m.Addr == addrs[p.x] })
}

// exceptions are the reasons for which x goes on granting. docs/stores/raft.md names each.
var exceptions = []struct {
	name    string
	applies func(pair) bool
}{
	{"it does not list the other node, whose cluster has no member at its address", func(p pair) bool {
		return !p.lists() && !p.claimed()
	}},
	{"it does not list the other node, which cannot dial it", func(p pair) bool {
		return !p.lists() && !p.inContact()
	}},
	{"it has shrunk to one, and a peer of that time does not respond", func(p pair) bool {
		return p.alone() && slices.Contains(p.hosts[p.x].shrunkWith, addrs[p.y]) && !p.inContact()
	}},
	{"it is in a larger cluster, and the other is a cluster of one", func(p pair) bool {
		return !p.alone() && p.at(p.y).alone()
	}},
	{"it is in a larger cluster, and the two do not both list and reach each other", func(p pair) bool {
		return !p.alone() && (!p.lists() || !p.at(p.y).lists(addrs[p.x]) || !p.inContact())
	}},
}

func TestTheManualNamesEachException(t *testing.T) {
	page, err := os.ReadFile("../../../../docs/stores/raft.md")
	if err != nil {
		t.Fatal(err)
	}
	for _, e := range exceptions {
		if !strings.Contains(string(page), "- "+e.name) {
			t.Errorf("the page lacks %q", e.name)
		}
	}
}

// checker checks states, and counts the uses of each exception.
type checker struct{ excused map[string]int }

func newChecker() *checker { return &checker{make(map[string]int)} }

func (c *checker) check(w *world, atRest bool) error {
	for x := range w.hosts {
		if w.grants(x) {
			if err := errors.Join(checkLeases(w, x, atRest), c.checkOthers(w, x, atRest)); err != nil {
				return err
			}
		}
	}
	if !atRest {
		return nil
	}
	return errors.Join(checkMajorities(w), checkRepair(w.clone()))
}

func checkLeases(w *world, x int, atRest bool) error {
	own := w.hosts[x].cluster.ID
	bound := atRest || slices.Contains(w.at(x).voters(), w.hosts[x].node.Self)
	for _, other := range w.clusters {
		owes := slices.ContainsFunc(w.debts, func(d debt) bool { return d.debtor == own && d.creditor == other.id })
		if other.id != own && w.hasLeases(other.id) && (owes && bound || !w.mistaken) {
			return fmt.Errorf("%s grants while cluster %s has leases", addrs[x], other.id)
		}
	}
	return nil
}

func (c *checker) checkOthers(w *world, x int, atRest bool) error {
	for y := range w.hosts {
		if w.grants(y) && w.hosts[y].cluster.ID != w.hosts[x].cluster.ID && !c.excuse(pair{w, x, y, atRest}) {
			return fmt.Errorf("%s grants although %s does", addrs[x], addrs[y])
		}
	}
	return nil
}

func (c *checker) excuse(p pair) bool {
	for _, e := range exceptions {
		if e.applies(p) {
			c.excused[e.name]++
			return true
		}
	}
	return false
}

func checkMajorities(w *world) error {
	for i, h := range w.hosts {
		hasRival := slices.ContainsFunc(w.clusters, func(c cluster) bool { return c.id != h.cluster.ID && c.everLarger })
		if !w.runs(i) || hasRival || w.at(i).alone() || len(h.members) == 0 {
			continue
		}
		voters := w.at(i).voters()
		healthy := filter(voters, func(e Endpoint) bool { return w.finds(i, e) && w.hosts[hostOf(e)].index == h.index })
		if slices.Contains(voters, h.node.Self) && isMajority(len(healthy), len(voters)) && !w.paused(i) && !w.grants(i) {
			return fmt.Errorf("%s is part of a healthy majority, and grants nothing", addrs[i])
		}
	}
	return nil
}

// checkRepair follows the runbooks: start all hosts with the right settings, keep the
// largest cluster that has a leader, and empty all other directories.
func checkRepair(w *world) error {
	right := rightConfigs(len(w.hosts))[0]
	for i := range w.hosts {
		w.hosts[i].cutOff = false
		w.start(i, right)
	}
	var kept disk
	for i, h := range w.hosts {
		if h.leader == i && len(h.members) > len(kept.members) {
			kept = h.disk
		}
	}
	var emptied []int
	for i, h := range w.hosts {
		// A member that had received nothing yet can have created a cluster of its own.
		foreign := h.cluster.ID != "" && h.cluster.ID != kept.cluster.ID
		if foreign || !slices.ContainsFunc(kept.members, func(m Member) bool { return m.ID == h.id }) {
			emptied = append(emptied, i)
		}
	}
	for _, i := range emptied {
		w.wipe(i)
	}
	for _, i := range emptied {
		w.start(i, right)
	}
	for _, pass := range []func(){func() {}, w.wait} {
		pass()
		if err := w.settle(); err != nil {
			return err
		}
		if w.allGrant() {
			return nil
		}
	}
	return fmt.Errorf("the runbooks do not help:\n%v", w)
}

func (w *world) allGrant() bool {
	for i, h := range w.hosts {
		if !w.grants(i) || h.cluster.ID != w.hosts[0].cluster.ID {
			return false
		}
	}
	return true
}

// formed returns hosts that have come to rest with these settings, and whose pauses have ended.
func formed(t *testing.T, configs ...*config) *world {
	w := newWorld(len(configs))
	for i, c := range configs {
		w.start(i, c)
	}
	w.wait()
	w.wait()
	if err := w.settle(); err != nil {
		t.Fatal(err)
	}
	return w
}

// startingPoints spare the search the actions that lead to the usual situations.
func startingPoints(t *testing.T, size int, names ...string) map[string]*world {
	right, noPort := rightConfigs(size)[0], &config{name: "no port", noPort: true}
	one, alone := formed(t, slices.Repeat([]*config{right}, size)...), formed(t, slices.Repeat([]*config{noPort}, size)...)
	lost, split := one.clone(), alone.clone()
	for i := range size {
		lost.wipe(i)
		split.start(i, right)
	}
	points := map[string]*world{
		"new hosts": newWorld(size), "one cluster": one, "all volumes are lost": lost, "all run alone": alone, "all ran alone": split,
	}
	if len(names) > 0 {
		maps.DeleteFunc(points, func(name string, _ *world) bool { return !slices.Contains(names, name) })
	}
	return points
}

// unbounded is a depth at which the search ends because it finds no new state.
const unbounded = math.MaxInt

func TestMain(m *testing.M) {
	debug.SetGCPercent(400) // the search makes little but garbage
	m.Run()
}

func TestRightSettingsNeverGiveTwoHolders(t *testing.T) {
	for size, depth := range map[int]int{1: unbounded, 2: longtest.Pick(4, unbounded), 3: longtest.Pick(3, 5)} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			starts := startingPoints(t, size, "new hosts", "one cluster", "all volumes are lost")
			states := explore(t, newChecker(), starts, actionsOf(size, rightConfigs(size)), depth)
			t.Log(states, "states")
		})
	}
}

func TestEveryOrderOfMistakes(t *testing.T) {
	for size, depth := range map[int]int{1: unbounded, 2: longtest.Pick(2, 4), 3: longtest.Pick(2, 3)} {
		t.Run(fmt.Sprint(size), func(t *testing.T) {
			starts := startingPoints(t, size)
			if size == 3 {
				starts = startingPoints(t, size, longtest.Pick([]string{"one cluster"}, []string{"one cluster", "all ran alone"})...)
			}
			c := newChecker()
			states := explore(t, c, starts, actionsOf(size, allConfigs(size)), depth)
			t.Log(states, "states; exceptions:", c.excused)
		})
	}
}

// Only five hosts can have two larger clusters, one of which survives a failure.
func TestSeededMistakesOnFiveHosts(t *testing.T) {
	three, two := &config{name: "the first three", peers: addrs[:3]}, &config{name: "the last two", peers: addrs[3:]}
	points := startingPoints(t, 5)
	starts := []*world{formed(t, three, three, three, two, two), points["one cluster"], points["all ran alone"]}
	// Most starts have one of the usual lists, or the hosts would seldom form a cluster.
	choices := [][]action{actionsOf(5, allConfigs(5)), actionsOf(5, append(rightConfigs(5), three, two))}
	c := newChecker()
	for seed := range uint64(longtest.Pick(6, 1000)) {
		random := rand.New(rand.NewPCG(seed, 0))
		w, path := starts[seed%3].clone(), &trail{step: fmt.Sprint("seed ", seed)}
		for range 30 {
			actions := choices[min(random.IntN(4), 1)]
			a := actions[random.IntN(len(actions))]
			a.do(w)
			w.serve()
			path = &trail{a.name, path}
			err := c.check(w, false)
			for rounds, atRest := random.IntN(8), false; err == nil && rounds > 0 && !atRest; rounds-- {
				before := w.fingerprint()
				w.step()
				atRest, path = w.fingerprint() == before, &trail{"round", path}
				err = c.check(w, atRest)
			}
			if err != nil {
				t.Fatalf("%v\nafter: %v\n%v", err, path, w)
			}
		}
	}
	t.Logf("exceptions: %v", c.excused)
}
