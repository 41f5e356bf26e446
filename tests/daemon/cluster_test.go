package daemon_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/servers"
)

func freeAddr(t *testing.T) string { return fmt.Sprint("127.0.0.1:", servers.PortRange(t, 1)) }

// startCluster starts the nodes n0, n1 and n2.
func startCluster(t *testing.T, args ...string) (nodes []*node) {
	peers := []string{freeAddr(t), freeAddr(t), freeAddr(t)}
	for i, peer := range peers {
		nodes = append(nodes, serve(t, append(args, "--name", fmt.Sprint("n", i), "--peer-listen", peer, "--peers", strings.Join(peers, ","))...))
	}
	return apiconv.Map(nodes, (*node).ready)
}

func TestClusterMembership(t *testing.T) {
	t.Parallel()
	audit, ca := filepath.Join(t.TempDir(), "audit.log"), newAuthority(t)
	cert, key := ca.issue("dlm-peer", time.Hour)
	args := []string{"--audit-log", audit, stableLeader, "--peer-cert", cert, "--peer-key", key, "--peer-ca", ca.file}
	nodes := startCluster(t, args...)
	run := cli(t, urlOf(nodes...))
	handle := run("acquire", "--ttl=1h", "k").wait(0)
	run("cluster", "status").wait(0, "n0", "n1", "n2", "leader", "follower")

	peer := freeAddr(t)
	added := serve(t, append(args, "--name=n3", "--peer-listen", peer, "--await-add")...)
	run("cluster", "add", peer).wait(0, "added "+peer)
	run("cluster", "transfer", "n3").wait(0)
	servers.Until(t, "n3 leads", func() bool { return added.metric("dlm_raft_is_leader")+added.metric("dlm_raft_has_leader") == 2 })

	run = cli(t, urlOf(added.ready()))
	run("cluster", "remove", "n0").wait(0, "removed n0")
	run("cluster", "remove", "nobody").wait(64, "nobody")
	if status := run("cluster", "status", "--json").wait(0, `"name":"n3"`, `"locks":1`); strings.Contains(status, `"n0"`) {
		t.Errorf("n0 is still a member: %s", status)
	}
	run("release", handle).wait(0)
	records, err := os.ReadFile(audit)
	must(t, err)
	wantText(t, string(records), `"action":"add-member"`, peer, `"action":"remove-member"`, `"action":"transfer-leadership"`)

	nodes[1].signal(syscall.SIGKILL)
	nodes[2].signal(syscall.SIGKILL)
	servers.Until(t, "the leader steps down", func() bool { return added.metric("dlm_raft_has_leader") == 0 })
	run("cluster", "status").wait(69, "no leader", "unreachable")
	wantText(t, added.get("/readyz"), "not ready")
}

func nextToken(t *testing.T, n *node) int64 {
	token, err := strconv.ParseInt(cli(t, urlOf(n))("run", "token", "--", "printenv", "DLM_TOKEN").wait(0), 10, 64)
	must(t, err)
	return token
}

func TestSnapshotAndRestore(t *testing.T) {
	t.Parallel()
	file, fresh, old := filepath.Join(t.TempDir(), "backup"), serve(t), serve(t).ready()
	cli(t, urlOf(old))("cluster", "snapshot", file).wait(0, "saved")
	cli(t, urlOf(old))("cluster", "snapshot", filepath.Join(file, "below")).wait(70, "cannot write")
	last := nextToken(t, old)

	run := cli(t, urlOf(fresh.ready()))
	run("cluster", "restore", daemontest.File(t, "junk")).wait(64, "not a valid snapshot")
	run("cluster", "restore", file, "--grant-delay=100ms").wait(0, "paused for 100ms")
	if token := nextToken(t, fresh); token <= last {
		t.Errorf("token %d follows %d", token, last)
	}
	run("cluster", "restore", file, "--grant-delay=0", "--token-floor=4000000000000000").wait(0)
	if token := nextToken(t, fresh); token <= 4e15 {
		t.Errorf("token %d is below the floor", token)
	}
	run("cluster", "restore", file).wait(0, "paused for 24h")
	run("cluster", "status").wait(0, "grants are paused")
	spawn(t, nil, curlExample, "http://"+fresh.addr).wait(1, "503", "REASON_GRANTS_PAUSED")
	cli(t, urlOf(serve(t, "--restore", file).ready()))("cluster", "status").wait(0, "grants are paused")
}

func TestClusterScript(t *testing.T) {
	t.Parallel()
	script := spawn(t, []string{"DLM=" + dlmPath, fmt.Sprint("PORT=", servers.PortRange(t, 6))}, "../../scripts/cluster.sh")
	run := cli(t, script.stdout.Await(t, `DLM_BACKEND=(\S+)\n`)+"?timeout=5s")
	run("run", "k", "--", "echo", "hello").wait(0, "hello")
	script.signal(syscall.SIGTERM).wait(0, "leader")
	run("ls").wait(69, "refused")
}

func TestFullClusterReportsItsQuota(t *testing.T) {
	t.Parallel()
	nodes := startCluster(t, stableLeader, "--total-max-locks=1")
	cli(t, urlOf(nodes[0]))("acquire", "--ttl=1h", "k").wait(0)
	spawn(t, nil, curlExample, "http://"+nodes[1].ready().addr).wait(1, "429", "REASON_QUOTA_EXCEEDED")
}
