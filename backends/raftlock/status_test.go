package raftlock

import "testing"

// A joining node hears from the leader before it has stored the membership.
func TestStatusNamesNoLeaderBeforeTheMembership(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		joining := make(chan Status, 1)
		c.disks[3].onWrite(func() error {
			n := c.node(3)
			if n == nil || !n.Stats().HasLeader || len(n.members()) > 0 || len(joining) > 0 {
				return nil
			}
			status, err := n.Status(t.Context())
			joining <- status
			return err
		})
		n := c.start(3, awaitAdd)
		_, err := c.node(0).AddMember(t.Context(), addrOf(3))
		must(t, err)
		waitReady(t, n)
		if len(joining) == 0 {
			t.Fatal("the node never knew a leader without the membership")
		}
		if status := <-joining; status.LeaderID != "" {
			t.Errorf("leader %s is not among the members %v", status.LeaderID, status.Members)
		}
		status, err := n.Status(t.Context())
		if must(t, err); status.LeaderID == "" || len(status.Members) != 4 {
			t.Errorf("got %+v, want a leader and four members", status)
		}
	})
}
