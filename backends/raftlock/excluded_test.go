package raftlock

import (
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/formation"
	"github.com/go-dlm/dlm/driver"
)

// wantExcluded checks that all reports give the cause, and no other advice.
func (c *testCluster) wantExcluded(t *testing.T, i int, cause string) {
	t.Helper()
	time.Sleep(c.node(i).cfg.electionWait())
	c.wantRefusal(t, i, cause)
	wantPublic(t, c.node(i), cause)
	_, err := c.backend(i).Inspect(t.Context(), "k")
	wantError(t, err, ErrNoLeader, formation.StartEmpty)
	findings, err := c.backend(i).Check(t.Context())
	must(t, err)
	for _, f := range findings {
		if f.Severity != driver.SeverityOK && !strings.HasSuffix(f.Fix, formation.StartEmpty) {
			t.Errorf("finding %+v", f)
		}
	}
}

func wantPublic(t *testing.T, n *Node, cause string) {
	t.Helper()
	err := n.Ready(t.Context())
	public, ok := errors.AsType[interface {
		error
		Public() string
	}](err)
	if !ok {
		t.Fatalf("%v has no public cause", err)
	}
	if text := public.Public(); !strings.Contains(text, cause) || strings.ContainsAny(text, "0123456789") {
		t.Errorf("the public cause is %q, want %q and no name or address", text, cause)
	}
}

func TestExcludedNodeSaysSo(t *testing.T) {
	const removed = "was removed from the cluster, or replaced"
	for name, test := range map[string]func(*testing.T, *testCluster){
		"removed while running": func(t *testing.T, c *testCluster) {
			must(t, c.node(0).RemoveMember(t.Context(), "n2"))
			c.wantExcluded(t, 2, removed)
		},
		"removed while down": func(t *testing.T, c *testCluster) {
			c.kill(2)
			waitReady(t, c.node(0))
			must(t, c.node(0).RemoveMember(t.Context(), "n2"))
			c.start(2)
			c.wantExcluded(t, 2, removed)
		},
		"replaced while down": func(t *testing.T, c *testCluster) {
			c.kill(2)
			waitReady(t, c.start(3, func(cfg *Config) { cfg.Name = "n2" }))
			c.start(2)
			c.wantExcluded(t, 2, removed)
		},
		"returns after a restore": func(t *testing.T, c *testCluster) {
			backup, old := takeBackup(t, c), c.disks[2]
			for i := range 3 {
				c.wipe(i)
			}
			c.startEach(func(cfg *Config) { cfg.Restore = &backup }, 0, 1, 2)
			c.waitAllReady()
			time.Sleep(c.node(0).cfg.stallTimeout())
			c.kill(2)
			c.disks[2] = old
			c.start(2)
			c.wantExcluded(t, 2, "has lost its majority")
			if text := fmt.Sprint(c.node(0).checkPeerList(t.Context())); !strings.Contains(text, "Then stop the peer") {
				t.Errorf("the restored cluster reports %s", text)
			}
		},
	} {
		t.Run(name, func(t *testing.T) {
			withCluster(t, func(t *testing.T, c *testCluster) {
				test(t, c)
				c.wipe(2)
				waitReady(t, c.start(2, func(cfg *Config) { cfg.Name = "new" }))
			})
		})
	}
}

// A follower that missed the addition of a node still has a leader.
func TestStalePeerExcludesNoMember(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, stale, _ := c.roles()
		defer c.disks[stale].stall()()
		n := c.start(3, withPeers(leader))
		waitReady(t, n)
		responses := responsesOf(n.survey(t.Context()))
		if slices.Contains(c.node(stale).info().Members, n.self) {
			t.Fatal("the follower is not stale")
		}
		verdict := consult(n, func(m formation.Moment) *refusal {
			m.Leader = endpoint{}
			verdict, _ := m.Decide(formation.Survey{Responses: responses, Witnesses: responses})
			return verdict
		})
		if verdict != nil {
			t.Error(verdict)
		}
	})
}

func TestReportsWithoutALeader(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		wantPublic(t, c.start(3, awaitAdd), "waiting to join")
		leader, follower, dead := c.roles()
		c.kill(dead)
		wantError(t, c.node(leader).RemoveMember(t.Context(), fmt.Sprint("n", follower)), driver.ErrInvalid, "remove the unreachable members first")
		c.kill(leader)
		wantPublic(t, c.node(follower), "has no leader")
		findings, err := c.backend(follower).Check(t.Context())
		must(t, err)
		if text := fmt.Sprint(findings); strings.Contains(text, "or remove it") || !strings.Contains(text, "removing it needs a leader") {
			t.Errorf("findings %s", text)
		}
		silent := c.listen(addrOf(4))
		go func() {
			if conn, err := silent.Accept(); err == nil {
				defer conn.Close()
				_, _ = io.Copy(io.Discard, conn) // like an HTTP server that waits for a request
			}
		}()
		_, err = c.node(follower).probe(t.Context(), endpoint{Addr: addrOf(4)})
		wantError(t, err, nil, "not a client port")
	})
}
