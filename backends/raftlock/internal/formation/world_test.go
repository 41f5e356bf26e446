package formation

import (
	"errors"
	"maps"
	"slices"
	"strconv"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/engine"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
)

// This file is the model: hosts that run the real State over an ideal Raft, in which
// elections and commits take no time. Each round does once what the goroutines of
// raftlock.Node repeat. Clients are as harmful as they can be: wherever a lock can be
// granted or renewed, one is, for the maximum TTL.

const (
	round  = time.Second
	maxTTL = 100 * time.Hour // so long that only the action "wait" outlasts it
)

var errUnreachable = errors.New("unreachable")

// addrs are the peer addresses of the hosts, and their names.
var addrs = []string{"a", "b", "c", "d", "e"}

// config is how an operator starts a node.
type config struct {
	name                    string
	peers                   []string
	noPort, awaitAdd        bool
	pauseIfEmpty, isRestore bool
	// right says that these are the shipped settings: all hosts as peers, and a pause.
	right bool
}

// disk is a data directory. Its slices are replaced, never changed.
type disk struct {
	id      string
	cluster storage.Cluster
	members []Member
	index   uint64 // counts the changes of membership
	record  Record // as of the last stop
	// shrunkWith is for the checks: the peer list when the node removed its last fellow voter.
	shrunkWith []string
}

type host struct {
	disk
	config  *config // of the last start
	node    *State  // nil while it is down
	joinErr error
	cutOff  bool // hosts reach each other if they agree in this
	leader  int  // the host that leads its cluster, or -1
}

// cluster is the replicated state of a cluster, which the checks remember after its end.
type cluster struct {
	id                     string
	leasesEnd, pausedUntil time.Time
	everLarger             bool // it has had several members
}

// debt says that a cluster, or else the next that a host helps to create, must wait for
// the leases that another has now. The checks keep debts apart from the nodes' records.
type debt struct {
	host             int // whose disk has the evidence, or -1 once the pause is in the log
	debtor, creditor string
}

type world struct {
	now      time.Time
	hosts    []host
	clusters []cluster
	debts    []debt
	lastID   int
	// mistaken says that some node was started with other settings than the right ones.
	mistaken bool
}

func newWorld(size int) *world {
	w := &world{now: time.Unix(1e9, 0), hosts: make([]host, size)}
	for i := range w.hosts {
		w.wipe(i)
	}
	return w
}

func (w *world) clone() *world {
	c := *w
	c.hosts, c.clusters, c.debts = slices.Clone(w.hosts), slices.Clone(w.clusters), slices.Clone(w.debts)
	for i, h := range w.hosts {
		if h.node != nil {
			node := *h.node
			node.Record, node.claims = node.Record.clone(), maps.Clone(node.claims)
			c.hosts[i].node = &node
		}
	}
	return &c
}

func (w *world) newID() string {
	w.lastID++
	return strconv.Itoa(w.lastID)
}

func (w *world) cluster(id string) *cluster {
	return &w.clusters[slices.IndexFunc(w.clusters, func(c cluster) bool { return c.id == id })]
}

func (w *world) hasLeases(id string) bool { return w.cluster(id).leasesEnd.After(w.now) }

func (w *world) runs(i int) bool { return w.hosts[i].node != nil }

// reaches reports whether a running host can connect to another.
func (w *world) reaches(from, to int) bool {
	a, b := &w.hosts[from], &w.hosts[to]
	return from == to || b.node != nil && !a.config.noPort && !b.config.noPort && a.cutOff == b.cutOff
}

func hostOf(e Endpoint) int { return slices.Index(addrs, e.Name) }

// finds reports whether a running host can connect to the node with this ID.
func (w *world) finds(from int, e Endpoint) bool {
	return w.reaches(from, hostOf(e)) && w.hosts[hostOf(e)].id == e.ID
}

func (w *world) at(i int) Moment {
	h := &w.hosts[i]
	local := Local{Cluster: h.cluster, Members: h.members, LastIndex: h.index}
	if h.leader >= 0 {
		local.Leader = w.hosts[h.leader].node.Self
	}
	return h.node.At(local, w.now)
}

// The operator's actions.

func (w *world) stop(i int) {
	h := &w.hosts[i]
	if h.node != nil {
		h.record = h.node.Record.clone()
	}
	h.node, h.joinErr = nil, nil
	w.elect()
}

func (w *world) wipe(i int) {
	w.stop(i)
	w.hosts[i].disk = disk{id: w.newID()}
	w.forgive(func(d debt) bool { return d.host == i })
}

func (w *world) start(i int, c *config) {
	w.stop(i)
	h := &w.hosts[i]
	s := Settings{
		Self: Endpoint{ID: h.id, Name: addrs[i], Addr: addrs[i]}, Instance: w.newID(),
		Peers: c.peers, AwaitAdd: c.awaitAdd, PauseIfEmpty: c.pauseIfEmpty,
		Limits: state.Limits{TTL: maxTTL}, Timing: engine.Timing{Heartbeat: round / 2},
	}
	if c.noPort {
		s.Self.Addr = ""
	}
	if c.isRestore && h.cluster.ID == "" {
		s.Restore = Origin{TokenFloor: 1, GrantDelay: maxTTL}
	}
	if s.Standalone() && len(h.members) > 1 {
		return // raftlock.Start refuses
	}
	if h.config != nil && !slices.Equal(h.config.peers, c.peers) {
		w.forgive(func(d debt) bool { return d.host == i }) // the operator says that the list was wrong
	}
	w.mistaken = w.mistaken || !c.right
	h.config, h.node = c, New(s, h.record, w.now)
	w.at(i).Begin()
	w.elect()
}

// remove has a leader remove a member, unless that would leave no majority.
func (w *world) remove(leader int, id string) bool {
	h := &w.hosts[leader]
	rest := filter(h.members, func(m Member) bool { return m.ID != id })
	voters := filter(rest, func(m Member) bool { return m.Voter })
	if !isMajority(len(filter(voters, func(m Member) bool { return w.finds(leader, m.Endpoint) })), len(voters)) {
		return false
	}
	if len(voters) == 1 {
		w.at(leader).NoteShrink()
		h.shrunkWith = h.config.peers
	}
	w.commit(leader, rest)
	return true
}

// wait lets all leases and pauses end, except those that are renewed meanwhile.
func (w *world) wait() {
	for range 4 {
		w.now = w.now.Add(maxTTL/4 + time.Minute)
		w.step()
	}
}

// Raft.

func (w *world) elect() {
	for i := range w.hosts {
		w.hosts[i].leader = -1
	}
	for i := range w.hosts {
		if w.runs(i) && w.hosts[i].leader < 0 && w.wins(i) {
			w.replicate(i)
		}
	}
}

func (w *world) wins(i int) bool {
	h := &w.hosts[i]
	voters := filter(h.members, func(m Member) bool { return m.Voter })
	votes := filter(voters, func(m Member) bool {
		voter := &w.hosts[hostOf(m.Endpoint)]
		return w.finds(i, m.Endpoint) && voter.cluster.ID == h.cluster.ID && voter.index <= h.index && voter.leader < 0
	})
	return isMajority(len(votes), len(voters)) && slices.ContainsFunc(voters, func(m Member) bool { return m.ID == h.id })
}

func (w *world) replicate(leader int) {
	l := &w.hosts[leader]
	for _, m := range l.members {
		if h := &w.hosts[hostOf(m.Endpoint)]; w.finds(leader, m.Endpoint) && h.cluster.ID == l.cluster.ID {
			h.members, h.index, h.leader = l.members, l.index, leader
		}
	}
}

func (w *world) commit(leader int, members []Member) {
	h := &w.hosts[leader]
	h.members = members
	h.index++
	if len(members) > 1 {
		w.cluster(h.cluster.ID).everLarger = true
	}
	w.replicate(leader)
	w.elect()
}

// The nodes.

// step runs one round. A leader dials its members far more often than other nodes do,
// so only its claims are sure to arrive before a new node makes its plan.
func (w *world) step() {
	w.now = w.now.Add(round)
	leads := func(i int) bool { return w.hosts[i].leader == i }
	for _, phase := range []struct {
		who func(int) bool
		do  func(int)
	}{{leads, w.dialMembers}, {w.runs, w.survey}, {w.runs, w.advanceMembership}, {w.runs, w.dialMembers}} {
		for i := range w.hosts {
			if phase.who(i) {
				phase.do(i)
			}
		}
		w.serve()
	}
}

func (w *world) dialMembers(i int) {
	own := w.hosts[i].cluster
	for _, m := range w.hosts[i].members {
		j := hostOf(m.Endpoint)
		switch h := &w.hosts[j]; {
		case !w.reaches(i, j):
		case h.id != m.ID:
			w.at(j).NoteClaim(own.ID, maxTTL)
			w.meet(j, own.ID)
		case h.cluster.ID != "" || w.at(j).CheckClaims(own.ID) != nil:
		case h.node.Restore.GrantDelay > own.GrantDelay:
			w.stop(j) // the cluster was created without its backup
		default:
			h.cluster = own
			w.elect()
		}
	}
}

func (w *world) remains(i int) *Remains {
	if w.hosts[i].leader != i {
		return nil
	}
	c := w.cluster(w.hosts[i].cluster.ID)
	return &Remains{Lease: max(c.leasesEnd.Sub(w.now), c.pausedUntil.Sub(w.now), 0)}
}

// probe probes the hosts that wanted accepts.
func (w *world) probe(i int, wanted func(addr string) bool) (responses []Response) {
	own := w.at(i).Report()
	own.Remains = w.remains(i)
	for j := range w.hosts {
		if !wanted(addrs[j]) {
			continue
		}
		p := Response{Addr: addrs[j], Err: errUnreachable}
		if w.reaches(i, j) {
			p.Report, p.Err = w.at(j).Report(), nil
			if own.Halted && w.at(j).NoteProbe(own) {
				p.Remains = w.remains(j)
			}
		}
		responses = append(responses, p)
	}
	return responses
}

func (w *world) observe(i int) []Response {
	m := w.at(i)
	if m.Standalone() {
		return nil
	}
	responses := w.probe(i, func(addr string) bool {
		return m.lists(addr) || slices.ContainsFunc(m.Members, func(member Member) bool { return member.Addr == addr })
	})
	m.Observe(responses)
	for _, p := range responses {
		// A halted node that sends no report leaves an earlier one in force.
		informs := m.Cluster.ID == "" || !p.Halted || p.Remains != nil
		if hasCluster(p) && m.lists(p.Addr) && informs {
			w.meet(i, p.ClusterID)
		}
	}
	return responses
}

func (w *world) survey(i int) {
	if w.hosts[i].config.noPort {
		return
	}
	s := Survey{Responses: w.observe(i)}
	if witnesses := w.at(i).Witnesses(s.Responses); len(witnesses) > 0 {
		s.Witnesses = w.probe(i, func(addr string) bool {
			return slices.ContainsFunc(witnesses, func(e Endpoint) bool { return e.Addr == addr })
		})
	}
	w.at(i).Decide(s)
}

func (w *world) advanceMembership(i int) {
	h := &w.hosts[i]
	h.joinErr = nil
	self := slices.IndexFunc(h.members, func(m Member) bool { return m.ID == h.id })
	if len(h.members) == 0 {
		h.joinErr = w.createOrJoin(i)
		return
	}
	if self < 0 || h.leader < 0 {
		return
	}
	voter := Member{h.node.Self, true}
	switch {
	case h.members[self] == voter:
	case h.members[self].Voter || w.mayGrow(h.leader):
		members := slices.Clone(h.members)
		members[self] = voter
		w.commit(h.leader, members)
	default:
		h.joinErr = w.at(i).PromotionFailed(errors.New("it admits no members"))
	}
}

func (w *world) mayGrow(leader int) bool {
	return !w.at(leader).alone() || w.at(leader).CheckGrowth(w.observe(leader)) == nil
}

func (w *world) createOrJoin(i int) error {
	m := w.at(i)
	peers := w.probe(i, func(addr string) bool { return m.lists(addr) && addr != addrs[i] })
	plan, err := m.Plan(peers)
	if len(plan.Founders) > 0 {
		w.create(i, plan)
	}
	for _, p := range peers {
		if plan.Join != "" && p.ClusterID == plan.Join && p.Leader.ID != "" {
			w.add(hostOf(p.Leader), i)
			break
		}
	}
	return err
}

func (w *world) create(i int, plan Plan) {
	h := &w.hosts[i]
	if h.cluster.ID == "" {
		h.cluster = storage.Cluster{ID: w.newID(), TokenFloor: plan.Origin.TokenFloor, GrantDelay: plan.Origin.GrantDelay}
	}
	// A node that was bound to a cluster starts it anew under the same ID, so what that
	// cluster had granted now belongs to another.
	if old := slices.IndexFunc(w.clusters, func(c cluster) bool { return c.id == h.cluster.ID }); old >= 0 {
		w.clusters[old].id = w.newID()
	}
	w.clusters = append(w.clusters, cluster{id: h.cluster.ID, pausedUntil: w.now.Add(h.cluster.GrantDelay)})
	var members []Member
	for _, f := range plan.Founders {
		members = append(members, Member{f, true})
		w.inherit(hostOf(f), h.cluster.ID)
	}
	w.commit(i, members)
}

// add has a leader add a new node, in place of the member that its host had.
func (w *world) add(leader, i int) {
	l, node := &w.hosts[leader], w.hosts[i].node.Self
	if l.node.Standalone() || w.at(leader).isMember(node.ID) || !w.mayGrow(leader) {
		return
	}
	for _, old := range l.members {
		if old.Name == node.Name && (!w.remove(leader, old.ID) || l.leader != leader) {
			return
		}
	}
	if delay := w.at(leader).Inheritance(node.Addr).GrantDelay; delay > 0 {
		c := w.cluster(l.cluster.ID)
		c.pausedUntil = later(c.pausedUntil, w.now.Add(delay))
		w.at(leader).NoteInherited()
	}
	w.commit(leader, append(slices.Clone(l.members), Member{node, false}))
}

func later(a, b time.Time) time.Time {
	if a.After(b) {
		return a
	}
	return b
}

// The clients.

// refusal is raftlock's currentRefusal.
func (w *world) refusal(i int) *Refusal {
	m := w.at(i)
	if m.verdict != nil && (!m.verdict.WhileAlone() || !m.established()) {
		return m.verdict
	}
	r, _ := errors.AsType[*Refusal](w.hosts[i].joinErr)
	return r
}

func (w *world) paused(i int) bool { return w.cluster(w.hosts[i].cluster.ID).pausedUntil.After(w.now) }

func (w *world) grants(i int) bool {
	return w.hosts[i].leader >= 0 && w.refusal(i) == nil && !w.paused(i)
}

func (w *world) renews(i int) bool {
	if w.hosts[i].leader < 0 || !w.hasLeases(w.hosts[i].cluster.ID) {
		return false
	}
	r := w.refusal(i)
	return !r.Conflict() && !r.HasCause(Starting)
}

func (w *world) serve() {
	for i, h := range w.hosts {
		if w.grants(i) || w.renews(i) {
			w.cluster(h.cluster.ID).leasesEnd = w.now.Add(maxTTL)
			w.forgive(func(d debt) bool { return d.creditor == h.cluster.ID }) // nobody has seen these leases
		}
	}
}

// The debts.

// meet notes that a host has seen a cluster. That obliges a new node, and a cluster of one.
func (w *world) meet(i int, creditor string) {
	own := w.hosts[i].cluster.ID
	if own == "" || own != creditor && w.at(i).alone() && w.listsNodeOf(i, creditor) {
		w.owe(debt{i, own, creditor})
	}
}

func (w *world) listsNodeOf(i int, cluster string) bool {
	for j, h := range w.hosts {
		if w.at(i).lists(addrs[j]) && w.reaches(i, j) && h.cluster.ID == cluster {
			return true
		}
	}
	return false
}

// inherit passes a founder's debts to its new cluster. A founder that was told to pause
// owes that to all earlier clusters.
func (w *world) inherit(founder int, id string) {
	c := w.hosts[founder].config
	for _, other := range w.clusters {
		met := slices.Contains(w.debts, debt{founder, "", other.id})
		if other.id != id && (met || c.pauseIfEmpty || c.isRestore) {
			w.owe(debt{-1, id, other.id})
		}
	}
}

func (w *world) owe(d debt) {
	if !slices.Contains(w.debts, d) {
		w.debts = append(w.debts, d)
	}
}

func (w *world) forgive(match func(debt) bool) { w.debts = slices.DeleteFunc(w.debts, match) }
