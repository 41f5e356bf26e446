package daemon_test

import (
	"path/filepath"
	"testing"

	"github.com/go-dlm/dlm/internal/daemon"
)

func TestSnapshotFindsTheSurvivor(t *testing.T) {
	t.Parallel()
	hosts := newHosts(t, 3)
	startHosts(hosts)
	hosts[2].cli("acquire", "k", "--ttl=1m").wait(0)
	hosts[2].ready()
	for _, h := range hosts {
		h.kill()
	}
	hosts[0].wipe()
	hosts[1].wipe()
	for _, h := range hosts {
		h.start(peersFlag(hosts...))
	}
	file := filepath.Join(t.TempDir(), "backup")
	fromEmpty := cli(t, hostsURL(hosts[:2]...))("cluster", "snapshot", file+".none")
	cli(t, hostsURL(hosts...))("cluster", "snapshot", file).wait(0, "possibly stale")
	_, err := daemon.ReadBackupFile(file)
	must(t, err)
	fromEmpty.wait(69, "n1 has no backup", "n2 has no backup", "--data-dir")
	wantText(t, hosts[0].get("/readyz"), "not ready", "the node")
	wantText(t, hosts[2].get("/readyz"), "has no leader")
}

func TestRemovedMemberSaysSo(t *testing.T) {
	t.Parallel()
	hosts := newHosts(t, 3)
	startHosts(hosts)
	hosts[2].stop()
	hosts[0].ready().cli("cluster", "remove", "n3").wait(0)
	hosts[2].start(peersFlag(hosts...)).wantRefusal("was removed from the cluster", "empty data directory")
}
