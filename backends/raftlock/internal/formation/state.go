package formation

import (
	"slices"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/engine"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
)

// Endpoint identifies a node.
type Endpoint = engine.Endpoint

// Member is an entry of a cluster's membership.
type Member struct {
	Endpoint
	Voter bool
}

// Origin is what a new cluster takes over from those before it.
type Origin struct {
	TokenFloor int64         // its tokens exceed this value
	GrantDelay time.Duration // it grants nothing for this long
}

// Settings are fixed for one run of a node.
type Settings struct {
	// Self has no address if the node has no peer port.
	Self Endpoint
	// Instance tells this run from that of a copy of the data directory, which has the same ID.
	Instance string
	// Peers is sorted, and may include the node's own address.
	Peers    []string
	AwaitAdd bool
	// Restore is the origin that the operator has given for a new cluster, or zero.
	Restore Origin
	// PauseIfEmpty says that the node may have had a cluster that it has no record of.
	PauseIfEmpty bool
	Limits       state.Limits
	Timing       engine.Timing
}

// Standalone reports whether the node expects no other node.
func (s Settings) Standalone() bool {
	listsOthers := slices.ContainsFunc(s.Peers, func(addr string) bool { return addr != s.Self.Addr })
	return !s.AwaitAdd && !listsOthers
}

func (s Settings) lists(addr string) bool { return slices.Contains(s.Peers, addr) }

// Local is what a node's data directory and its Raft instance say at one instant.
type Local struct {
	// Cluster is zero until the node creates or joins one, and then never changes.
	Cluster storage.Cluster
	// Members is the latest membership in the log. It is empty while there is no log.
	Members []Member
	// Leader is zero while the node knows none.
	Leader    Endpoint
	LastIndex uint64
}

// State is the memory of one run of a node. It is not safe for concurrent use.
type State struct {
	Settings
	// Record must be stored after each step that changes it, before the step's
	// result is acted on.
	Record Record

	// started is the start of this run, and startedNew says that the node had no
	// cluster then. Both are constant after Begin.
	started    time.Time
	startedNew bool
	// claims has at most maxClaims entries, by cluster ID.
	claims map[string]claim
	// verdict is the result of the last Decide, or nil if the node may grant.
	// A verdict of Copy is final.
	verdict *Refusal
	// lastConflict is the time of the last verdict that was a conflict. It begins at
	// started, because a conflict may have lasted until the restart.
	lastConflict time.Time
}

// New returns the state of a node that is starting. It grants nothing before [Moment.Begin].
func New(settings Settings, record Record, now time.Time) *State {
	return &State{
		Settings:     settings,
		Record:       record.clone(),
		started:      now,
		claims:       make(map[string]claim),
		verdict:      &Refusal{Cause: Starting},
		lastConflict: now,
	}
}

// Moment is a node at one instant. Its methods are the steps of the state machine.
type Moment struct {
	*State
	Local
	now time.Time
}

// At supplies the inputs that every step needs. The time must not go back.
func (s *State) At(local Local, now time.Time) Moment { return Moment{s, local, now} }

// Begin marks the time from which peers can reach the node, and returns the verdict until
// the first survey. A node that has a peer port but no other voter must wait for that.
func (m Moment) Begin() *Refusal {
	m.started = m.now
	m.startedNew = m.Cluster.ID == ""
	needsSurvey := m.Self.Addr != "" && (m.Standalone() || m.alone())
	if !needsSurvey {
		m.verdict = m.awaitRivals()
	}
	return m.verdict
}

func (m Moment) uptime() time.Duration { return m.now.Sub(m.started) }

func (m Moment) isMember(id string) bool {
	return slices.ContainsFunc(m.Members, func(member Member) bool { return member.ID == id })
}

// established reports whether the node's cluster has another voter.
func (m Moment) established() bool {
	return slices.ContainsFunc(m.Members, func(member Member) bool { return member.Voter && member.ID != m.Self.ID })
}

// alone reports whether the node is the only voter of a cluster.
func (m Moment) alone() bool {
	votes := slices.ContainsFunc(m.Members, func(member Member) bool { return member.Voter && member.ID == m.Self.ID })
	return votes && !m.established()
}

// MissesLeader reports whether the node knows other voters, but no leader. A new
// node knows none, and asks to be added for as long as it takes.
func (m Moment) MissesLeader() bool { return m.Leader.ID == "" && m.established() }
