package daemon_test

import (
	"os"
	"path/filepath"
	"testing"
)

// The same snapshot is put back twice, each time after a further grant.
func TestTokensRiseAfterAllVolumesArePutBack(t *testing.T) {
	t.Parallel()
	hosts, snapshots := newHosts(t, 3), t.TempDir()
	startHosts(hosts)
	kept := hosts[0].cli("acquire", "--ttl=1h", "kept").wait(0)
	for _, h := range hosts {
		h.kill()
		must(t, os.CopyFS(filepath.Join(snapshots, h.name), os.DirFS(h.dir)))
	}
	startHosts(hosts)
	last := nextToken(t, hosts[0].node)
	for range 2 {
		for _, h := range hosts {
			h.kill().wipe()
			must(t, os.CopyFS(h.dir, os.DirFS(filepath.Join(snapshots, h.name))))
		}
		startHosts(hosts)
		token := nextToken(t, hosts[0].node)
		if token <= last {
			t.Errorf("token %d follows %d", token, last)
		}
		last = token
	}
	hosts[0].cli("release", kept).wait(0)
}

func TestClientsPassOverAMemberThatRanAlone(t *testing.T) {
	t.Parallel()
	hosts := newHosts(t, 3)
	startHosts(hosts)
	held := hosts[0].cli("acquire", "--ttl=1h", "held").wait(0)
	hosts[2].stop().wipe().startAlone().stop().start(peersFlag(hosts...))
	hosts[0].ready()
	hosts[1].ready()
	dlm := cli(t, hostsURL(hosts...))
	dlm("run", "free", "--", "true").wait(0)
	dlm("run", "--no-wait", "held", "--", "true").wait(75)
	dlm("cluster", "status").wait(0)
	dlm("release", held).wait(0)
}

func TestClientsNameALostMajority(t *testing.T) {
	t.Parallel()
	const runbook = "docs/runbooks/majority-lost.md"
	hosts := newHosts(t, 3)
	startHosts(hosts)
	for _, h := range hosts {
		h.kill()
	}
	hosts[0].wipe()
	hosts[1].wipe()
	for _, h := range hosts {
		h.start(peersFlag(hosts...))
	}
	survivor, dlm := hosts[2], cli(t, hostsURL(hosts...))
	run := dlm("--connect-timeout=5s", "run", "k", "--", "true")
	for _, status := range []*process{dlm("cluster", "status"), survivor.cli("cluster", "status")} {
		wantText(t, status.wait(69, "2 of 3 voters", runbook), "n1", "n2", "n3")
	}
	run.wait(69, "the cluster's data is on "+survivor.addr+", but not on", runbook)
}
