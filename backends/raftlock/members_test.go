package raftlock

import (
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
)

func awaitAdd(cfg *Config) { cfg.Peers, cfg.AwaitAdd = nil, true }

func withPeers(nodes ...int) func(*Config) {
	return func(cfg *Config) {
		cfg.Peers = nil
		for _, i := range nodes {
			cfg.Peers = append(cfg.Peers, addrOf(i))
		}
	}
}

// wantVoters checks that the members are exactly these reachable voters.
func wantVoters(t *testing.T, n *Node, want string) {
	t.Helper()
	waitReady(t, n)
	status, err := n.Status(t.Context())
	must(t, err)
	var names []string
	for _, m := range status.Members {
		if names = append(names, m.Name); !m.Voter || !m.Reachable || m.Leader != (m.ID == status.LeaderID) {
			t.Errorf("member %+v", m)
		}
	}
	if slices.Sort(names); strings.Join(names, " ") != want {
		t.Errorf("the members are %v, want %s", names, want)
	}
}

func TestGrowAndShrink(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		ctx := t.Context()
		_, follower, _ := c.roles()
		lease := grant(t, c.backend(follower), "k", "a")
		_, err := c.node(follower).AddMember(ctx, addrOf(3))
		wantError(t, err, nil, "connection refused")
		n := c.start(3, awaitAdd)
		wantError(t, n.Ready(ctx), ErrNoLeader, "has not been added")
		if m, err := c.node(follower).AddMember(ctx, addrOf(3)); err != nil || !m.Voter || m.ID != n.ID() {
			t.Fatalf("added %+v, %v", m, err)
		}
		wantVoters(t, c.start(4, withPeers(follower)), "n0 n1 n2 n3 n4")

		must(t, n.TransferLeadership(ctx, "n0"))
		if !c.node(0).Stats().Leader {
			t.Error("n0 does not lead")
		}
		must(t, c.node(0).RemoveMember(ctx, "n0"))
		must(t, n.RemoveMember(ctx, addrOf(1)))
		must(t, n.RemoveMember(ctx, c.node(2).ID()))
		wantError(t, n.RemoveMember(ctx, "n0"), driver.ErrInvalid, "no member")
		c.kill(0)
		wantError(t, c.start(0).Ready(ctx), ErrNoLeader, "")
		_, err = n.AddMember(ctx, addrOf(0))
		wantError(t, err, driver.ErrInvalid, "empty data directory")
		wantVoters(t, n, "n3 n4")
		must(t, extend(c.backend(4), lease))
	})
}

func TestOperationsWithADeadMember(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, follower, dead := c.roles()
		ctx, n := t.Context(), c.node(follower)
		c.kill(dead)
		wantFinding(t, c.backend(follower), "member", driver.SeverityWarning)
		wantError(t, n.RemoveMember(ctx, addrOf(leader)), driver.ErrInvalid, "no majority")
		wantError(t, n.TransferLeadership(ctx, addrOf(dead)), nil, "connection refused")
		must(t, n.RemoveMember(ctx, fmt.Sprint("n", dead)))
		must(t, n.RemoveMember(ctx, addrOf(leader)))
		wantError(t, n.RemoveMember(ctx, n.ID()), driver.ErrInvalid, "no majority")
		wantVoters(t, n, fmt.Sprint("n", follower))
	})
}

func TestStatusShowsLag(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, slow, other := c.roles()
		defer c.disks[slow].stall()()
		for i := range 10 {
			grant(t, c.backend(leader), fmt.Sprint(i), "a")
		}
		status, err := c.node(other).Status(t.Context())
		if err != nil || status.Members[slow].Lag < 10 || status.Members[leader].Lag != 0 || !status.Members[leader].Leader {
			t.Errorf("status %+v, %v", status, err)
		}
		wantError(t, c.node(slow).Ready(t.Context()), nil, "behind the leader")
		wantError(t, c.node(other).TransferLeadership(t.Context(), addrOf(slow)), nil, "not caught up")
	})
}

// A grant is on two nodes. One loses its disk and the other is down: the empty
// node must not make a majority with the third, which never saw the grant.
func TestEmptyNodeDoesNotVoteAsItsPredecessor(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, wiped, stale := c.roles()
		c.kill(stale)
		lease := grant(t, c.backend(leader), "k", "a")
		c.killAll()
		c.disks[wiped] = newMemDisk()
		c.start(wiped)
		c.start(stale)
		time.Sleep(5 * time.Second)
		wantError(t, tryAcquire(c.backend(stale), "k", "b"), ErrNoLeader, "")
		wantError(t, tryAcquire(c.backend(wiped), "k", "b"), ErrNoLeader, "")
		c.start(leader)
		wantVoters(t, c.node(wiped), "n0 n1 n2")
		must(t, extend(c.backend(wiped), lease))
	})
}

func TestCreationNeedsAllPeersToAgree(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 3)
		c.start(1)
		wantError(t, c.start(0).Ready(t.Context()), ErrNoLeader, "connection refused")
		c.start(2, withPeers(1, 2))
		wantError(t, c.node(0).Ready(t.Context()), ErrNoLeader, "different peer list")
		c.kill(2)
		wantVoters(t, c.start(2), "n0 n1 n2")
	})
}

func TestStandaloneNodeGrowsOnlyWithPeers(t *testing.T) {
	inBubble(t, func(t *testing.T) {
		c := newCluster(t, 1)
		c.start(0, func(cfg *Config) { cfg.Listener, cfg.Peers = nil, nil })
		lease := grant(t, c.backend(0), "k", "a")
		c.kill(0)
		waitReady(t, c.start(0))
		wantError(t, c.start(1).Ready(t.Context()), ErrNoLeader, "n0 is standalone")
		c.kill(0)
		c.start(0, withPeers(0, 1))
		wantVoters(t, c.node(1), "n0 n1")
		must(t, extend(c.backend(1), lease))

		waitReady(t, c.start(2, withPeers()))
		_, err := c.node(0).AddMember(t.Context(), addrOf(2))
		wantError(t, err, nil, "another cluster")
		c.kill(0)
		_, err = c.tryStart(0)
		wantError(t, err, driver.ErrInvalid, "Config.Peers is required")
	})
}

func TestMemberMovesToAnotherAddress(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		c.kill(2)
		c.disks[3] = c.disks[2]
		wantVoters(t, c.start(3), "n0 n1 n3")
		c.disks[4].identity = c.disks[3].identity
		wantError(t, c.start(4).Ready(t.Context()), ErrNoLeader, "copy of the data directory")
	})
}
