package raftlock_test

import (
	"slices"
	"time"

	"github.com/go-dlm/dlm/tests/servers"
)

type operatorAction struct {
	name string
	// needs, if not nil, must hold before do. It holds when all members work.
	needs func(*operator) bool
	do    func(*operator)
}

// offlineActions are possible in any state.
var offlineActions = []operatorAction{
	{"re-address one", nil, func(o *operator) { o.readdress(o.pick(o.members())) }},
	{"re-address all", nil, func(o *operator) { o.readdress(o.members()...) }},
	{"swap addresses", nil, (*operator).swapAddresses},
	{"wrong peers", nil, (*operator).mislead},
	{"ran alone", nil, (*operator).introduceLoner},
	{"renew certificates", nil, func(o *operator) { o.changeCertificates("renew", o.certs) }},
	{"rotate the CA", nil, (*operator).rotateCA},
}

var operatorActions = append([]operatorAction{
	{"kill", (*operator).hasRunningMember, (*operator).killOne},
	{"kill a majority", nil, (*operator).killMajority},
	{"add", (*operator).canResize, (*operator).add},
	{"remove", (*operator).canResize, (*operator).remove},
	{"replace", (*operator).canResize, (*operator).replace},
	{"miss a replacement", func(o *operator) bool { return o.canResize() && o.canLoseNode() }, (*operator).missReplacement},
	{"wipe", (*operator).canLoseDisk, (*operator).wipe},
	{"wipe and omit the peers", func(o *operator) bool { return o.canLoseDisk() && o.canLoseNode() }, (*operator).wipeWithoutPeers},
	{"slow disk", (*operator).canLoseNode, (*operator).slowDisk},
	{"restore all volumes", nil, (*operator).restoreVolumes},
	{"wipe all", nil, (*operator).wipeAll},
}, offlineActions...)

func (o *operator) canLoseNode() bool { return len(o.dispensable()) > 0 }

func (o *operator) hasRunningMember() bool { return slices.ContainsFunc(o.members(), (*host).working) }

// canLoseDisk reports whether a majority of the disks would still be intact.
func (o *operator) canLoseDisk() bool { return len(o.voters())-1 > len(o.members())/2 }

func (o *operator) canResize() bool {
	return o.majority() != nil && len(o.voters()) == len(o.members())
}

func (o *operator) killOne() { o.kill(o.pick(where(o.members(), (*host).working))) }

// killMajority goes on with another action while the majority is away.
func (o *operator) killMajority() {
	members := o.shuffled(o.members())
	for _, h := range members[o.rnd.IntN((len(members)+1)/2):] {
		o.kill(h)
	}
	o.do(offlineActions[o.rnd.IntN(len(offlineActions))])
}

// whileStopped stops hosts for a change, and starts those that were up.
func (o *operator) whileStopped(hosts []*host, change func()) {
	up := o.shuffled(where(hosts, func(h *host) bool { return h.up }))
	for _, h := range up {
		o.stop(h)
	}
	change()
	for _, h := range up {
		o.launch(h)
	}
}

func (o *operator) readdress(hosts ...*host) {
	o.whileStopped(hosts, func() {
		for _, h := range hosts {
			o.move(h, servers.FreeAddr(o.t))
		}
	})
}

func (o *operator) swapAddresses() {
	pair := o.shuffled(o.members())[:2]
	o.whileStopped(pair, func() {
		addrs := addrsOf(pair)
		o.move(pair[0], addrs[1])
		o.move(pair[1], addrs[0])
	})
}

// wipe restarts a member on an empty disk, under its name, at its address or a new one.
func (o *operator) wipe() {
	h := o.pick(o.members())
	o.stop(h)
	o.erase(h)
	if h.role = joining; o.chance(2) {
		o.move(h, servers.FreeAddr(o.t))
	}
	o.launch(h)
}

// wipeWithoutPeers makes a member create a cluster of its own, and then corrects that.
// It can notice only because the running cluster dials its address.
func (o *operator) wipeWithoutPeers() {
	o.settle()
	h := o.pick(o.dispensable())
	o.stop(h)
	o.erase(h)
	h.role, h.misled = joining, true
	o.awaitLog([]*host{h}, "refusing to grant locks", func() { o.launchWith(h, nil) })
	o.probes.probe(o.t.Context(), h)
	o.kill(h)
	o.erase(h)
	o.launch(h)
}

// takeSpare returns a stopped host with an empty disk and a new address.
func (o *operator) takeSpare() *host {
	h := o.pick(where(o.hosts, func(h *host) bool { return h.role == spare }))
	o.kill(h)
	o.erase(h)
	o.move(h, servers.FreeAddr(o.t))
	return h
}

func (o *operator) add() {
	if len(o.members()) == maxMembers {
		o.shrink()
	}
	o.grow()
}

func (o *operator) remove() {
	if len(o.members()) == minMembers {
		o.grow()
	}
	o.shrink()
}

// replace adds and removes a member, in either order if all members work.
func (o *operator) replace() {
	if len(where(o.members(), (*host).working)) == len(o.members()) && o.chance(2) {
		o.shrink()
		o.grow()
		return
	}
	old := o.members()
	o.grow()
	o.shrinkFrom(old)
}

// missReplacement replaces a member while another is down. Then others die,
// until a majority needs the node with the outdated membership.
func (o *operator) missReplacement() {
	o.settle()
	absent := o.pick(o.dispensable())
	o.kill(absent)
	old := where(o.members(), (*host).working)
	o.grow()
	o.shrinkFrom(old)
	for _, h := range o.shuffled(old) {
		if h.role != spare && o.majority() != nil {
			o.kill(h)
		}
	}
	for _, h := range where(o.members(), (*host).working) {
		servers.Until(o.t, h.name+" steps down", func() bool { return !h.Status().Leads() })
	}
	o.launch(absent)
	o.restoreMajority()
	o.settle()
}

// grow adds a node that joins by itself, or by dlm cluster add.
func (o *operator) grow() {
	o.settle()
	majority := o.majority()
	h := o.takeSpare()
	if h.role = joining; o.chance(2) {
		o.launch(h)
	} else {
		o.launchWith(h, nil, "--await-add")
		o.administer(majority[0], func(s servers.DLMStatus) bool { return s.Has(h.name) }, "add", h.addr)
		h.stored = majority
	}
	o.awaitMembers(majority)
}

func (o *operator) shrink() { o.shrinkFrom(o.members()) }

// shrinkFrom removes a member that the majority can do without. Its node may go on
// running, or return on its old disk.
func (o *operator) shrinkFrom(candidates []*host) {
	o.settle()
	without := func(h *host) []*host { return majorityOf(where(o.members(), func(m *host) bool { return m != h })) }
	h := o.pick(where(candidates, func(h *host) bool { return without(h) != nil }))
	via, peers := without(h)[0], addrsOf(o.members())
	o.administer(via, func(s servers.DLMStatus) bool { return s.ClusterID != "" && !s.Has(h.name) }, "remove", h.name)
	h.role = spare
	o.forget(h)
	if o.chance(2) {
		o.kill(h)
	} else if !h.up {
		o.launchWith(h, peers)
	}
}

// mislead restarts a member with the wrong peers. It may refuse to start.
func (o *operator) mislead() {
	h := o.pick(o.members())
	o.stop(h)
	unused, other := servers.FreeAddr(o.t), o.pick(where(o.members(), func(m *host) bool { return m != h }))
	lists := [][]string{{h.addr, unused}, {unused}}
	// On an empty disk, the next ones would ask for a new cluster, or for another one.
	if h.role == voter {
		lists = append(lists, nil, []string{h.addr}, []string{h.addr, o.foreign}, []string{o.foreign}, []string{h.addr, other.addr, o.foreign})
	}
	h.misled = true
	o.launchWith(h, lists[o.rnd.IntN(len(lists))])
	o.probes.probe(o.t.Context(), h)
}

// introduceLoner gives the cluster's peers to a host that once ran alone, and so has
// a cluster of its own.
func (o *operator) introduceLoner() {
	h := o.takeSpare()
	alone := servers.NewDLM(o.t) // on a port that no client knows
	alone.StartWith(program, "--data-dir", h.DataDir())
	alone.WaitReady()
	alone.Kill()
	o.launchWith(h, append(addrsOf(o.members()), h.addr))
	o.probes.probe(o.t.Context(), h)
	o.kill(h)
}

func (o *operator) rotateCA() {
	for _, step := range []string{"trust", "reissue", "drop"} {
		o.changeCertificates("rotate-ca", o.certs, step)
		if step != "drop" && o.chance(3) {
			o.restart(o.pick(o.members()))
		}
	}
}

// changeCertificates returns when all running nodes have loaded the new files, by
// themselves or on SIGHUP.
func (o *operator) changeCertificates(args ...string) {
	hosts := where(o.hosts, (*host).Running)
	change := func() { o.mustRun(append([]string{"cluster"}, args...)...) }
	if o.chance(3) {
		o.awaitLog(hosts, "loaded changed files", change)
	} else {
		change()
		for _, h := range hosts {
			o.awaitLog([]*host{h}, "reloaded clients and certificates", h.Reload)
		}
	}
	o.touch()
}

func (o *operator) fillLog() {
	o.repairAll()
	o.logf("fill the log until it is compacted")
	o.members()[0].FillLog(256)
}

// dispensable returns the working voters that the majority knows, but can do without.
func (o *operator) dispensable() []*host {
	return where(o.voters(), func(h *host) bool {
		members := o.members()
		members[slices.Index(members, h)] = new(host)
		return h.working() && slices.ContainsFunc(majorityOf(members), h.knows)
	})
}

// slowDisk delays the syncs of a member, most often the leader, until its next restart.
func (o *operator) slowDisk() {
	o.settle()
	h := o.pick(o.dispensable())
	if !o.chance(3) {
		o.administer(h, servers.DLMStatus.Leads, "transfer", h.name)
	}
	delay := []time.Duration{200 * time.Millisecond, 1700 * time.Millisecond, servers.Forever}[o.rnd.IntN(3)]
	o.logf("delay the syncs of %s by %v", h.name, min(delay, time.Hour))
	before := h.Disk().Delayed()
	h.Disk().SetSyncDelay(delay)
	h.slow = true
	o.touch()
	servers.Until(o.t, "a sync is delayed", func() bool { return h.Disk().Delayed() > before })
	o.settle()
}
