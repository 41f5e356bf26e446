package raftlock

import (
	"context"
	"fmt"
	"net"
	"slices"
	"strings"
	"testing"
	"time"
)

// startAt runs a node at the address with another number.
func (c *testCluster) startAt(i, addr int, configure ...func(*Config)) *Node {
	c.movedTo[i] = addrOf(addr)
	return c.start(i, configure...)
}

func named(name string) func(*Config) { return func(cfg *Config) { cfg.Name = name } }

// wantMembers waits until a node has stored these voters, given as name@address.
func wantMembers(t *testing.T, n *Node, want string) {
	t.Helper()
	var got string
	defer func() {
		if got != want {
			t.Errorf("the members are %s", got)
		}
	}()
	eventually(t, "the members are "+want, func() bool {
		var list []string
		for _, m := range n.members() {
			port := strings.TrimPrefix(m.Addr, "127.0.0.1:")
			list = append(list, m.Name+"@"+port+map[bool]string{false: "(no vote)"}[m.Voter])
		}
		slices.Sort(list)
		got = strings.Join(list, " ")
		return got == want
	})
}

// wantLeader checks the liveness rule.
func wantLeader(t *testing.T, n *Node) {
	t.Helper()
	ctx, cancel := context.WithTimeout(t.Context(), 30*time.Second)
	defer cancel()
	must(t, n.WaitReady(ctx))
}

func TestMembersAreFoundByID(t *testing.T) {
	type place struct {
		addr  int
		peers []int
	}
	moved, same := []int{10, 11, 12}, []int{0, 1, 2}
	for name, tc := range map[string]struct {
		places    []place // of the nodes that return
		blackHole bool    // the old addresses drop packets
		want      string
	}{
		"all move":             {places: []place{{10, moved}, {11, moved}, {12, moved}}, want: "n0@11 n1@12 n2@13"},
		"old addresses silent": {places: []place{{10, moved}, {11, moved}, {12, moved}}, blackHole: true, want: "n0@11 n1@12 n2@13"},
		"a majority returns":   {places: []place{{10, moved}, {11, moved}}, want: "n0@11 n1@12 n2@3"},
		"two swap":             {places: []place{{1, same}, {0, same}, {2, same}}, want: "n0@2 n1@1 n2@3"},
		"all rotate":           {places: []place{{1, same}, {2, same}, {0, same}}, want: "n0@2 n1@3 n2@1"},
		"one takes the address of a member that is down": {
			places: []place{{2, same}, {1, same}}, want: "n0@3 n1@2 n2@3",
		},
		"one has the right list": {places: []place{{10, same}, {11, moved}, {12, same}}, want: "n0@11 n1@12 n2@13"},
		"each lists the next":    {places: []place{{10, []int{11}}, {11, []int{12}}, {12, []int{13}}}, want: "n0@11 n1@12 n2@13"},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *testCluster) {
				lease := grant(t, c.backend(0), "k", "a")
				c.killAll()
				for i, p := range tc.places {
					c.startAt(i, p.addr, withPeers(p.peers...), func(cfg *Config) {
						dial := cfg.Dial
						cfg.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
							if tc.blackHole && !slices.Contains(cfg.Peers, addr) {
								<-ctx.Done()
							}
							return dial(ctx, addr)
						}
					})
				}
				for i := range tc.places {
					wantLeader(t, c.node(i))
					must(t, extend(c.backend(i), lease))
					wantMembers(t, c.node(i), tc.want)
				}
			})
		})
	}
}

func TestNamesLeadToOtherMembers(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		c.killAll()
		for i := range 3 {
			c.startAt(i, (i+1)%3, withPeers(0, 1, 2), func(cfg *Config) { cfg.Advertise = addrOf(i) })
		}
		for i := range 3 {
			wantLeader(t, c.node(i))
		}
		wantVoters(t, c.node(0), "n0 n1 n2")
	})
}

// Node 2 is down during the changes. Then it and the last node are the majority.
func TestStaleMemberVotes(t *testing.T) {
	remove := func(c *testCluster, i int) {
		c.kill(i)
		must(c.tb, c.node(1).RemoveMember(c.tb.Context(), fmt.Sprint("n", i)))
	}
	for name, tc := range map[string]struct {
		before, changes func(*testCluster)
		last            int
	}{
		"it missed a replacement": {last: 3, changes: func(c *testCluster) {
			waitReady(c.tb, c.start(3))
			remove(c, 0)
		}},
		"it missed several changes": {last: 4, changes: func(c *testCluster) {
			waitReady(c.tb, c.start(3))
			remove(c, 0)
			waitReady(c.tb, c.start(4))
			remove(c, 3)
		}},
		"it missed a move": {last: 0, changes: func(c *testCluster) {
			c.kill(0)
			wantMembers(c.tb.(*testing.T), c.startAt(0, 10, withPeers(1)), "n0@11 n1@2 n2@3")
		}},
		"it missed a promotion": {last: 3, before: func(c *testCluster) {
			c.start(3)
			defer c.disks[3].stall()()
			wantMembers(c.tb.(*testing.T), c.node(2), "n0@1 n1@2 n2@3 n3@4(no vote)")
			c.kill(2)
		}, changes: func(c *testCluster) {
			waitReady(c.tb, c.node(3))
			remove(c, 0)
		}},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *testCluster) {
				must(t, c.node(1).TransferLeadership(t.Context(), "n1"))
				if tc.before != nil {
					tc.before(c)
				}
				c.kill(2)
				tc.changes(c)
				lease := grant(t, c.backend(tc.last), "k", "a")
				c.kill(1)
				wantLeader(t, c.start(2))
				must(t, extend(c.backend(2), lease))
			})
		})
	}
}

func TestCopyOfADataDirectoryStaysOut(t *testing.T) {
	for name, change := range map[string]func(*Config){
		"at its own address":          func(*Config) {},
		"with the original's address": func(cfg *Config) { cfg.Advertise = addrOf(2) },
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *testCluster) {
				c.kill(2)
				c.disks[3] = c.disks[2].clone(t)
				waitReady(t, c.start(2))
				c.start(3, change)
				time.Sleep(time.Second)
				c.wantRefusal(t, 3, "copy of the data directory")
				wantVoters(t, c.node(2), "n0 n1 n2")

				// The copy has forgotten what the original acknowledged since.
				c.kill(2)
				c.kill(1)
				time.Sleep(2 * time.Second)
				wantError(t, tryAcquire(c.backend(0), "k", "a"), ErrNoLeader, "")
			})
		})
	}
}

func TestNewNodeReplacesOnlyItsPredecessor(t *testing.T) {
	for name, tc := range map[string]struct {
		names   string // of the first three nodes
		change  func(*testCluster)
		refusal string
		want    string
	}{
		"same name, new address": {names: "abc", want: "a@1 b@2 c@4", change: func(c *testCluster) {
			c.kill(2)
			c.start(3, named("c"))
		}},
		"new name, same address": {names: "abc", want: "a@1 b@2 d@3", change: func(c *testCluster) {
			c.kill(2)
			c.startAt(3, 2, named("d"), withPeers(0, 1, 2))
		}},
		"the address of a member that has moved": {names: "abc", want: "a@1 b@2 c@11 d@3", change: func(c *testCluster) {
			c.kill(2)
			c.startAt(2, 10, named("c"), withPeers(0, 1))
			c.startAt(3, 2, named("d"), withPeers(0, 1))
		}},
		"the name of a running member": {names: "abc", want: "a@1 b@2 c@3", refusal: "is running at", change: func(c *testCluster) {
			c.start(3, named("c"))
		}},
		"equal names, same address": {names: "aaa", want: "a@1 a@2 a@3", change: func(c *testCluster) {
			c.kill(2)
			c.startAt(3, 2, named("a"), withPeers(0, 1, 2))
		}},
		"equal names, new address": {names: "aaa", want: "a@1 a@2 a@3", refusal: "3 members are named a", change: func(c *testCluster) {
			c.kill(2)
			c.start(3, named("a"))
		}},
	} {
		t.Run(name, func(t *testing.T) {
			inBubble(t, func(t *testing.T) {
				c := newCluster(t, 3)
				for i, name := range tc.names {
					c.start(i, named(string(name)))
				}
				c.waitAllReady()
				lease := grant(t, c.backend(0), "k", "a")
				if tc.change(c); tc.refusal != "" {
					time.Sleep(3 * time.Second)
					c.wantRefusal(t, 3, tc.refusal)
				} else {
					waitReady(t, c.node(3))
					must(t, extend(c.backend(3), lease))
				}
				wantMembers(t, c.node(0), tc.want)
			})
		})
	}
}

// The leader has not stored the move yet. With default names, its old name is the address too.
func TestMovedMemberIsNoPredecessor(t *testing.T) {
	for _, name := range []string{"n2", "old:1"} {
		moved := member{Endpoint: endpoint{ID: "moved", Name: name, Addr: "old:1"}, Voter: true}
		running := map[string]string{"moved": strings.Replace(name, "old", "new", 1)}
		got, err := choosePredecessor(endpoint{ID: "new", Name: "old:1", Addr: "old:1"}, []member{moved}, running)
		if err != nil || got != (member{}) {
			t.Errorf("the new node replaces %+v, %v", got, err)
		}
	}
}
