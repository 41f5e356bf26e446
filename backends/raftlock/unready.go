package raftlock

// unreadyError is an error of [Node.Ready] with a cause that has no names or addresses.
type unreadyError struct {
	error
	cause string
}

func (e unreadyError) Unwrap() error { return e.error }

// Public returns the cause, for callers without credentials.
func (e unreadyError) Public() string { return e.cause }

func (n *Node) unready(err error) error { return unreadyError{err, n.unreadyCause()} }

func (n *Node) unreadyCause() string {
	self, isMember := n.member(n.self.ID)
	_, hasLeader := n.leader()
	switch r := n.currentRefusal(); {
	case n.ctx.Err() != nil:
		return "the node has stopped"
	case r != nil:
		return r.Public()
	case !hasLeader && n.certificateProblem() != "":
		return "the node has no leader: a peer certificate is not accepted"
	case len(n.members()) == 0:
		return "the node is waiting to join a cluster"
	case !isMember:
		return "the node is not a member: it was removed, or is still joining"
	case !hasLeader:
		return "the node has no leader: it cannot reach a majority of the cluster, or an election is in progress"
	case !self.Voter:
		return "the node is joining the cluster, and does not vote yet"
	}
	return "the node has not caught up with the leader, or the leader does not respond"
}
