package engine

import "testing"

func TestHaltedNodeKnowsNoLeader(t *testing.T) {
	withCluster(t, func(t *testing.T, leader, follower, _ *testNode) {
		follower.noteLeader(leader.cfg.Self, leader.CurrentTerm()) // as while its disk is slow
		for _, n := range []*testNode{follower, leader} {
			if _, ok := n.ForwardingTarget(); !ok {
				t.Fatalf("%s knows no leader before it halts", n.cfg.Self.ID)
			}
			n.cfg.Halt(nil)
			if target, ok := n.ForwardingTarget(); ok {
				t.Errorf("%s has halted, and forwards calls to %s", n.cfg.Self.ID, target.ID)
			}
		}
	})
}
