package daemon_test

import (
	"encoding/json"
	"os"
	"slices"
	"strconv"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/servers"
)

// startAlone runs the host as the packaged unit does, without a peer port.
func (h *host) startAlone() *host {
	h.node = serve(h.t, "--data-dir", h.dir, "--listen", h.listen).ready()
	return h
}

func (n *node) cli(args ...string) *process { return cli(n.t, urlOf(n))(args...) }

// wantRefusal waits for a cause in /readyz, and checks all other reports for it.
func (h *host) wantRefusal(cause, fix string) {
	h.t.Helper()
	servers.Until(h.t, h.name+" reports that "+cause, func() bool { return strings.Contains(h.get("/readyz"), cause) })
	wantText(h.t, h.get("/readyz"), "not ready", fix)
	h.stderr.Await(h.t, cause)
	h.cli("cluster", "status").wait(69, cause, fix)
	h.cli("doctor").wait(78, cause, fix)
	_, err := dial(h.t, nil, h.addr).Acquire(h.t.Context(), driver.Request{Key: "free", Owner: "o", TTL: time.Minute, Limit: 1})
	daemontest.WantError(h.t, err, driver.ErrNotApplied, cause)
}

// wantStoredMembers waits until the hosts are exactly the voters, by name and address.
func wantStoredMembers(hosts ...*host) {
	t := hosts[0].t
	t.Helper()
	want := apiconv.Map(hosts, func(h *host) string { return h.name + "@" + h.peer })
	slices.Sort(want)
	servers.Until(t, "the voters are "+strings.Join(want, " "), func() bool {
		var status struct {
			Members []struct{ Name, Address, Role string }
		}
		p := hosts[0].cli("cluster", "status", "--json")
		<-p.exited
		must(t, json.Unmarshal([]byte(p.stdout.String()), &status))
		var got []string
		for _, m := range status.Members {
			got = append(got, m.Name+"@"+m.Address+map[bool]string{true: " without a vote"}[m.Role == "non-voter"])
		}
		slices.Sort(got)
		return slices.Equal(got, want)
	})
}

func TestHostsThatRanAloneGrantNothingUntilMerged(t *testing.T) {
	t.Parallel()
	hosts := newHosts(t, 3)
	n1, n2, n3 := hosts[0], hosts[1], hosts[2]
	kept := n1.startAlone().cli("acquire", "--ttl=1h", "kept").wait(0)
	merged := n2.startAlone().cli("acquire", "--ttl=1h", "merged").wait(0)
	last := nextToken(t, n3.startAlone().node)

	n1.stop().start(peersFlag(hosts...)).wantRefusal("cannot tell whether a listed peer does too", "Start all listed peers")
	n2.stop().start(peersFlag(hosts...))
	n3.stop().start(peersFlag(hosts...))
	for _, h := range hosts {
		h.wantRefusal("a listed peer belongs to another cluster", "wait until its log or status reports no leases")
	}
	cli(t, hostsURL(hosts...))("cluster", "status").wait(69, "different clusters", "how to merge")

	n2.stderr.Await(t, "This node has leases for another")
	n2.cli("release", merged).wait(0)
	for _, h := range []*host{n2, n3} {
		h.stderr.Await(t, "This node has no leases")
		h.stop().wipe().start(peersFlag(hosts...))
	}
	wantStoredMembers(n1, n2, n3)
	token, err := strconv.ParseInt(n2.cli("run", "merged", "--", "printenv", "DLM_TOKEN").wait(0), 10, 64)
	if must(t, err); token <= last {
		t.Errorf("token %d follows %d", token, last)
	}
	n3.cli("release", kept).wait(0)
}

func TestStaleMemberElectsItsNewPeer(t *testing.T) {
	t.Parallel()
	hosts := newHosts(t, 4)
	n1, n2, n3, n4 := hosts[0], hosts[1], hosts[2], hosts[3]
	startHosts(hosts[:3])
	n3.stop()
	n4.start(peersFlag(n2, n3, n4)).ready()
	n2.cli("cluster", "remove", "n1").wait(0)
	n1.stop()
	handle := n4.ready().cli("acquire", "--ttl=1h", "k").wait(0)
	n2.kill()
	n3.start(peersFlag(n2, n3, n4)).ready()
	n3.cli("release", handle).wait(0)
}

func TestMembersReturnAtOtherAddresses(t *testing.T) {
	t.Parallel()
	hosts := newHosts(t, 3)
	startHosts(hosts)
	handle := hosts[0].cli("acquire", "--ttl=1h", "k").wait(0)
	for _, h := range hosts {
		h.kill().peer = freeAddr(t)
	}
	startHosts(hosts)
	wantStoredMembers(hosts...)

	for _, h := range hosts {
		h.kill()
	}
	hosts[0].peer, hosts[1].peer, hosts[2].peer = hosts[1].peer, hosts[2].peer, hosts[0].peer
	twin := newHost(t, "twin")
	must(t, os.CopyFS(twin.dir, os.DirFS(hosts[2].dir)))
	startHosts(hosts)
	twin.start(peersFlag(hosts...)).wantRefusal("copy of the data directory", "empty data directory")
	wantStoredMembers(hosts...)
	hosts[2].cli("release", handle).wait(0)
}

func TestEmptyNodeReplacesItsNamesake(t *testing.T) {
	t.Parallel()
	hosts := newHosts(t, 3)
	n1, n2, n3, successor := hosts[0], hosts[1], hosts[2], newHost(t, "n3")
	startHosts(hosts)
	handle := n1.cli("acquire", "--ttl=1h", "k").wait(0)
	successor.start(peersFlag(n1, n2, successor)).wantRefusal("a running member has its name", "To replace a member, stop it")
	n3.kill()
	successor.ready()
	wantStoredMembers(n1, n2, successor)

	successor.stop().wipe().start().wantRefusal("another cluster has a member at its peer address", "as its peers")
	successor.stop().start(peersFlag(n1, n2, successor)).ready()
	n1.kill()
	successor.ready().cli("release", handle).wait(0)
}
