package formation

import (
	"fmt"
	"hash/maphash"
	"maps"
	"slices"
	"strings"
	"testing"
	"time"
)

// action is one step of the operator.
type action struct {
	name string
	do   func(*world)
}

// rightConfigs are the shipped settings, without and with a backup.
func rightConfigs(size int) []*config {
	return []*config{
		{name: "the right settings", peers: addrs[:size], pauseIfEmpty: true, right: true},
		{name: "a backup", peers: addrs[:size], isRestore: true, right: true},
	}
}

// allConfigs adds no peer port, no peers, AwaitAdd and every peer list, all without a pause.
func allConfigs(size int) []*config {
	configs := append(rightConfigs(size), &config{name: "no port", noPort: true}, &config{name: "await-add", awaitAdd: true})
	for subset := range 1 << size {
		peers := filter(addrs[:size], func(addr string) bool { return subset>>slices.Index(addrs, addr)&1 == 1 })
		configs = append(configs, &config{name: fmt.Sprint("the peers ", peers), peers: peers})
	}
	return configs
}

// actionsOf lists what an operator can do to the hosts. Members are removed only along
// with wrong settings, because the right ones would then be others.
func actionsOf(size int, configs []*config) []action {
	actions := []action{{"wait", (*world).wait}}
	for i, name := range addrs[:size] {
		actions = append(actions,
			action{"stop " + name, func(w *world) { w.stop(i) }},
			action{"wipe " + name, func(w *world) { w.wipe(i) }},
			action{"move " + name + " across the partition", func(w *world) {
				w.hosts[i].cutOff = !w.hosts[i].cutOff
				w.elect()
			}})
		for _, c := range configs {
			if !slices.Equal(c.peers, []string{name}) || c.right { // that is the same as no peers
				actions = append(actions, action{"start " + name + " with " + c.name, func(w *world) { w.start(i, c) }})
			}
		}
		if slices.ContainsFunc(configs, func(c *config) bool { return !c.right }) {
			actions = append(actions, action{"remove " + name, func(w *world) { w.removeHost(i) }})
		}
	}
	return actions
}

// removeHost has the first leader remove its member on a host.
func (w *world) removeHost(i int) {
	for leader, h := range w.hosts {
		for _, m := range h.members {
			if h.leader == leader && leader != i && hostOf(m.Endpoint) == i && w.remove(leader, m.ID) {
				w.mistaken = true
				return
			}
		}
	}
}

// settle runs rounds until nothing changes.
func (w *world) settle() error {
	before := w.fingerprint()
	for range 30 {
		w.step()
		after := w.fingerprint()
		if after == before {
			return nil
		}
		before = after
	}
	return fmt.Errorf("the nodes never come to rest:\n%v", w)
}

// trail is a path to a state, from its end.
type trail struct {
	step   string
	before *trail
}

func (t *trail) String() string {
	if t.before == nil {
		return t.step
	}
	return t.before.String() + "; " + t.step
}

// explore checks each state that at most depth actions can reach, with any number of
// rounds between them. It returns the number of states.
func explore(t *testing.T, c *checker, starts map[string]*world, actions []action, depth int) int {
	type visit struct {
		*world
		*trail
	}
	seen := make(map[uint64]bool)
	var found []visit
	// follow visits a state, and those that the nodes reach from it by themselves.
	follow := func(w *world, path *trail, keep bool) {
		w.serve()
		for id := w.fingerprint(); !seen[id]; {
			seen[id] = true
			next := w.clone()
			next.step()
			nextID := next.fingerprint()
			if err := c.check(w, nextID == id); err != nil {
				t.Fatalf("%v\nafter: %v\n%v", err, path, w)
			}
			if keep {
				found = append(found, visit{w, path})
			}
			w, id, path = next, nextID, &trail{"round", path}
		}
	}
	for _, name := range slices.Sorted(maps.Keys(starts)) {
		follow(starts[name].clone(), &trail{step: name}, true)
	}
	for level := 1; level <= depth && len(found) > 0; level++ {
		frontier := found
		found = nil
		for _, v := range frontier {
			for _, a := range actions {
				w := v.clone()
				a.do(w)
				follow(w, &trail{a.name, v.trail}, level < depth)
			}
		}
	}
	return len(seen)
}

var fingerprintSeed = maphash.MakeSeed()

// fingerprint is equal for worlds that behave alike. It leaves out the values of IDs, and
// all of a time but which timers still run.
func (w *world) fingerprint() uint64 {
	f := fingerprinter{world: w, data: make([]byte, 0, 256)}
	for i := range w.hosts {
		f.host(i)
	}
	// All clusters that nobody remembers count as one.
	known := f.clusters
	var forgottenLeases bool
	for _, c := range w.clusters {
		forgottenLeases = forgottenLeases || !slices.Contains(known, c.id) && w.hasLeases(c.id)
	}
	for _, id := range known {
		c := w.cluster(id)
		f.flags(w.hasLeases(id), c.pausedUntil.After(w.now), c.everLarger)
	}
	var debts []int
	for _, d := range w.debts {
		if w.hasLeases(d.creditor) && (d.debtor == "" || slices.Contains(known, d.debtor)) {
			debts = append(debts, (d.host+1)<<16|(slices.Index(known, d.debtor)+1)<<8|(slices.Index(known, d.creditor)+1))
		}
	}
	slices.Sort(debts)
	for _, d := range slices.Compact(debts) {
		f.numbers(d>>16, d>>8, d)
	}
	f.flags(forgottenLeases, w.mistaken)
	return maphash.Bytes(fingerprintSeed, f.data)
}

type fingerprinter struct {
	*world
	data     []byte
	clusters []string // in the order of their first mention
}

func (f *fingerprinter) numbers(values ...int) {
	for _, v := range values {
		f.data = append(f.data, byte(v))
	}
}

func (f *fingerprinter) flags(values ...bool) {
	var bits int
	for i, v := range values {
		if v {
			bits |= 1 << i
		}
	}
	f.numbers(bits)
}

func (f *fingerprinter) texts(values ...string) {
	for _, v := range values {
		f.data = append(f.data, v...)
	}
	f.numbers(-1)
}

func (f *fingerprinter) cluster(id string) {
	if id != "" && !slices.Contains(f.clusters, id) {
		f.clusters = append(f.clusters, id)
	}
	f.numbers(slices.Index(f.clusters, id))
}

func (f *fingerprinter) host(i int) {
	h := &f.hosts[i]
	f.cluster(h.cluster.ID)
	ahead := filter(f.hosts, func(other host) bool { return other.cluster.ID == h.cluster.ID && other.index > h.index })
	f.numbers(len(ahead), h.leader, len(h.members))
	for _, m := range h.members {
		f.numbers(hostOf(m.Endpoint))
		f.flags(m.Voter, m.Addr == "", m.ID == f.hosts[hostOf(m.Endpoint)].id)
	}
	f.flags(h.cutOff != f.hosts[0].cutOff, h.cluster.GrantDelay > 0, h.node != nil)
	if h.node == nil {
		f.record(h.record, f.now)
		return
	}
	m := f.at(i)
	f.record(m.Record, m.lastConflict)
	f.texts(h.config.name)
	f.flags(m.startedNew, m.Restore != Origin{})
	f.numbers(int(min(m.uptime(), m.claimInterval()) / round))
	for _, r := range []*Refusal{m.verdict, f.refusal(i)} {
		if r != nil {
			f.numbers(int(r.Cause))
		}
		f.numbers(-1)
	}
	for _, c := range f.world.clusters {
		if claim, ok := m.claims[c.id]; ok && (m.Standalone() || f.now.Sub(claim.last) <= m.claimInterval()) {
			f.cluster(c.id)
			f.flags(claim.early)
			f.numbers(int(min(f.now.Sub(claim.last), m.claimInterval()) / round))
		}
	}
	f.numbers(-2)
}

func (f *fingerprinter) record(r Record, lastConflict time.Time) {
	f.texts(r.Former...)
	f.flags(r.Shrunk, r.Met[anyPeer] > 0)
	for _, addr := range addrs[:len(f.hosts)] {
		rival, isRival := r.Rivals[addr]
		f.flags(r.Met[addr] > 0, isRival, rival.Halted, rival.remaining(lastConflict, f.now) > 0)
		f.cluster(rival.Cluster)
	}
}

func (w *world) String() string {
	var b strings.Builder
	for i, h := range w.hosts {
		fmt.Fprintf(&b, "%s: node %s, cluster %q, members %v, cut off %v", addrs[i], h.id, h.cluster.ID, h.members, h.cutOff)
		if h.node != nil {
			fmt.Fprintf(&b, ", runs with %s, leader %d, grants %v, refusal %v, record %+v", h.config.name, h.leader, w.grants(i), w.refusal(i), h.node.Record)
		}
		b.WriteString("\n")
	}
	return b.String()
}
