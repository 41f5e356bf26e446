package formation

import (
	"errors"
	"slices"
	"strings"
	"time"
)

// A [Refusal] matches one of these errors.
var (
	ErrNoLeader     = errors.New("raftlock: no leader")
	ErrSplitCluster = errors.New("raftlock: the peers do not form one cluster")
)

// Cause is the reason for a [Refusal].
type Cause int

// The causes. The table below has the meaning of each.
const (
	Starting Cause = iota
	AwaitsAdd
	SilentPeer
	PeerNotJoined
	RivalLeases
	DividedPeers
	NameTaken
	ForeignPeer
	NotPromoted
	Claimed
	ClaimedWithData
	Copy
	Removed
	Succeeded
)

// severity says what a refusal forbids, and what ends it. Each forbids grants.
type severity int

const (
	// unproven is a cluster of one that cannot rule out another. It ends as soon as
	// the cluster has a second voter.
	unproven severity = iota
	// waiting is a node that cannot join, or that waits for another cluster's leases.
	waiting
	// conflict means that other holders may exist, so renewals are refused too. Two
	// holders then do not last, and the leases that a merge waits for have a fixed end.
	conflict
	// excluded is a conflict of a node that can never have a leader again.
	excluded
)

// Advice that several causes share.
const (
	StartEmpty = "Stop this node. To use it again, start it on an empty data directory."

	claimedText   = "another cluster has a member at its peer address"
	claimedAdvice = " If that cluster has lost its majority, stop all its nodes and restore its backup. " +
		"If this node is unrelated to it, remove that member and restart this node."

	mergeAdvice = "If a peer is listed by mistake, correct the peer list. Otherwise start all nodes with the same peers, " +
		"and keep the data of only one cluster, the largest. On each other node, wait until its log or status reports no leases, " +
		"then stop it, empty its data directory and start it again."
)

// causes has no names or addresses in its texts, so callers without credentials may see them.
var causes = [...]struct {
	severity  severity
	kind      error
	text, fix string
}{
	Starting: {unproven, ErrSplitCluster, "it has just started, and is checking for other clusters", "Try again."},
	AwaitsAdd: {
		unproven, ErrSplitCluster, "it waits to be added to a cluster, but has one of its own",
		"To keep its data, restart it with a peer list, or as a standalone node. Otherwise list that cluster as its peers, " +
			"and follow the advice that it then gives.",
	},
	SilentPeer: {
		unproven, ErrSplitCluster, "it ran alone, and cannot tell whether a listed peer does too",
		"Start all listed peers with the same peer list, or remove them from the list. Do not empty their data directories yet.",
	},
	PeerNotJoined: {
		unproven, ErrSplitCluster, "it ran alone, and waits for its listed peers to join",
		"Start all listed peers with the same peer list, or remove them from the list. Do not empty their data directories yet.",
	},
	RivalLeases: {
		waiting, ErrSplitCluster, "a listed peer was in another cluster, whose leases may still run",
		"Stop all nodes of that cluster, and start them on empty data directories with the same peers as this node. " +
			"If the peer is listed by mistake, correct the peer list.",
	},
	DividedPeers: {waiting, ErrSplitCluster, "it cannot join, because its listed peers belong to different clusters", mergeAdvice},
	NameTaken: {
		waiting, ErrNoLeader, "it cannot join, because a running member has its name, or several members do",
		"To replace a member, stop it. If several have the name, remove the old one by its ID and choose another name. " +
			"To add a node, give it a name of its own.",
	},
	ForeignPeer: {conflict, ErrSplitCluster, "a listed peer belongs to another cluster", mergeAdvice},
	NotPromoted: {
		conflict, ErrSplitCluster, "it is joining a cluster of one, which gives it no vote", "Follow the advice of that cluster's node.",
	},
	Claimed: {conflict, ErrSplitCluster, claimedText, "Restart this node with the members of that cluster as its peers." + claimedAdvice},
	ClaimedWithData: { // a node cannot leave its cluster, so the right peers alone would not help
		conflict, ErrSplitCluster, claimedText + ", but this node has data of its own",
		"Wait until its log or status reports no leases. Then stop it, empty its data directory, " +
			"and start it with the members of that cluster as its peers." + claimedAdvice,
	},
	Copy: {
		conflict, ErrNoLeader, "it runs on a copy of the data directory of another member",
		"Stop this node, and start it on an empty data directory with a name of its own.",
	},
	Removed: {excluded, ErrNoLeader, "it was removed from the cluster, or replaced by another node", StartEmpty},
	Succeeded: {
		excluded, ErrSplitCluster, "its cluster has lost its majority, and another cluster works at its members' addresses",
		"If the members have only moved, correct the peer list. If the other cluster was not restored from a backup of this one, " +
			"take a backup from this node and restore it there first. " + StartEmpty,
	},
}

// String completes the sentence "the node grants no locks: ...".
func (c Cause) String() string { return causes[c].text }

// Fix says what the operator must do.
func (c Cause) Fix() string { return causes[c].fix }

// Refusal is why a node grants nothing until an operator or a peer acts. Releases and
// reads are always served. A Refusal is not changed once it is made. The methods
// that return a bool accept nil, which means that the node may grant.
type Refusal struct {
	Cause Cause
	// Detail names the other node or cluster. It can be empty.
	Detail string
	// Mergeable says that the advice is to discard a cluster's data once its leases
	// have ended. Leases then describes those of this node's cluster; see WithLeases.
	Mergeable bool
	Leases    string
}

// HasCause reports whether the refusal has this cause.
func (r *Refusal) HasCause(c Cause) bool { return r != nil && r.Cause == c }

// Equal reports whether two refusals have the same content.
func (r *Refusal) Equal(other *Refusal) bool {
	return r == other || r != nil && other != nil && *r == *other
}

// WhileAlone reports whether the refusal ends when the cluster gets a second voter.
func (r *Refusal) WhileAlone() bool { return r != nil && causes[r.Cause].severity == unproven }

// Conflict reports whether other holders may exist, so that renewals are refused too.
func (r *Refusal) Conflict() bool { return r != nil && causes[r.Cause].severity >= conflict }

// Excluded reports whether the node can never have a leader again.
func (r *Refusal) Excluded() bool { return r != nil && causes[r.Cause].severity == excluded }

func (r *Refusal) Error() string {
	return "raftlock: " + r.sentences(r.Detail, r.Cause.Fix(), r.Leases)
}

func (r *Refusal) Unwrap() error { return causes[r.Cause].kind }

// Public returns the cause and the fix, for callers without credentials.
func (r *Refusal) Public() string { return r.sentences(r.Cause.Fix()) }

// Problem is the message without the fix.
func (r *Refusal) Problem() string { return r.sentences(r.Detail, r.Leases) }

func (r *Refusal) sentences(rest ...string) string {
	rest = slices.DeleteFunc(rest, func(s string) bool { return s == "" })
	return "the node grants no locks: " + r.Cause.String() + ". " + strings.Join(rest, " ")
}

const hasLeases = "This node has leases for another "

// WithLeases returns a copy that says how long the leases of the node's cluster last.
// own is nil on a node that does not lead.
func (r *Refusal) WithLeases(own *Remains) *Refusal {
	described := *r
	switch {
	case own == nil:
		described.Leases = "Only a leader reports leases."
	case own.Lease > 0:
		roundedUp := (own.Lease + time.Second - 1).Truncate(time.Second)
		described.Leases = hasLeases + roundedUp.String() + ", and does not renew them."
	default:
		described.Leases = "This node has no leases."
	}
	return &described
}

// Repeats reports whether the refusal says what an earlier one did, apart from the
// countdown of its leases. The log then needs no new line.
func (r *Refusal) Repeats(earlier *Refusal) bool {
	if r == nil || earlier == nil || r.Cause != earlier.Cause || r.Detail != earlier.Detail {
		return false
	}
	countsDown := strings.HasPrefix(r.Leases, hasLeases) && strings.HasPrefix(earlier.Leases, hasLeases)
	return countsDown || r.Leases == earlier.Leases
}
