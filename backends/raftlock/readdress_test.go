package raftlock

import (
	"context"
	"fmt"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

// The library accepts a membership change only once the last one, and an entry of
// the leader's term, are committed. Here both need the follower that has moved.
func TestMovedFollowerIsNeededForTheMajority(t *testing.T) {
	t.Parallel()
	for _, leaderMoves := range []bool{false, true} {
		for _, delay := range []time.Duration{10 * ms, 70 * ms, 150 * ms} {
			inBubbles(t, fmt.Sprint(leaderMoves, " ", delay), func(t *testing.T) {
				c := startDirect(t, 3)
				must(t, c.node(0).TransferLeadership(t.Context(), "n0"))
				c.kill(1)
				lease := grant(t, c.backend(0), "k", "a") // so only node 0 can be elected
				c.killAll()
				c.slowSyncs(delay, 0)
				addr := map[bool]int{true: 10}[leaderMoves]
				leader := c.startAt(0, addr, withPeers(addr, 11))
				c.startAt(1, 11, withPeers(addr, 11))
				eventually(t, "node 0 is elected", func() bool { return leader.raft.State() == raft.Leader })
				term := leader.Stats().Term
				ctx, cancel := context.WithTimeout(t.Context(), leader.cfg.stallTimeout()) // after which a suspension is given up
				defer cancel()
				must(t, c.node(1).WaitReady(ctx))
				wantMembers(t, c.node(1), fmt.Sprintf("n0@%d n1@12 n2@3", addr+1))
				must(t, extend(c.backend(1), lease))
				if got := leader.Stats().Term; got != term {
					t.Errorf("term %d followed term %d", got, term)
				}
			})
		}
	}
}
