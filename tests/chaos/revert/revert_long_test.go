//go:build long

// Package revert_test shows that the checker finds real bugs. It runs each scenario
// with the etcd and Consul backends from before their fixes, and with today's.
package revert_test

import (
	"encoding/json"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/verify"
	"github.com/go-dlm/dlm/internal/verify/verifytest"
	"github.com/go-dlm/dlm/tests/servers"
)

const (
	buggyCommit = "5bd436e"
	exposure    = 30 * time.Second
)

func TestRevertedFixes(t *testing.T) {
	reverted, current := buildClient(t, "-overlay", revertOverlay(t)), buildClient(t)
	for name, scenario := range map[string]func(t *testing.T, client string) *verify.Run{
		"etcd proxy": etcdProxy, "consul server reaped": consulServerReaped, "consul agent leaves": consulAgentLeaves,
	} {
		t.Run(name+"/reverted", func(t *testing.T) {
			t.Parallel()
			run := scenario(t, reverted)
			run.Close()
			result := verify.Check(run.History())
			t.Logf("\n%v", result)
			if result.Overlaps == 0 || result.Status(verify.CheckLinearizable) != verify.Fail {
				t.Error("the checker missed the second holder")
			}
		})
		t.Run(name+"/current", func(t *testing.T) {
			t.Parallel()
			verifytest.Finish(t, scenario(t, current))
		})
	}
}

func start(t *testing.T, client string, ttl time.Duration, urls ...string) *verify.Run {
	return verifytest.Start(t, verify.Config{
		Store: t.Name(), TTL: ttl, Clients: len(urls), Rate: 30,
		URL:     func(i int) string { return urls[i] },
		Command: func(int) *exec.Cmd { return exec.Command(client) },
	})
}

// The proxy renumbers watches, so a release was taken for that of another key.
func etcdProxy(t *testing.T, client string) *verify.Run {
	url := "etcd://" + servers.StartEtcdProxy(t, servers.StartEtcd(t, nil).Addr()).Addr()
	run := start(t, client, verify.DefaultTTL, url, url, url, url, url)
	time.Sleep(exposure)
	return run
}

var consulDefaults = &servers.ConsulConfig{DefaultSessions: true}

func consulServerReaped(t *testing.T, client string) *verify.Run {
	cluster := servers.StartConsulCluster(t, 3, consulDefaults)
	leader := servers.ConsulLeader(t, cluster)
	follower := cluster[(slices.Index(cluster, leader)+1)%len(cluster)]
	return loseConsulNode(t, client, leader, follower, follower.Kill)
}

func consulAgentLeaves(t *testing.T, client string) *verify.Run {
	cluster := servers.StartConsulCluster(t, 1, consulDefaults)
	agent := servers.StartConsulAgent(t, cluster, consulDefaults)
	return loseConsulNode(t, client, cluster[0], agent, agent.Terminate)
}

// Sessions belonged to the node that a client used, and ended when it left the catalog.
func loseConsulNode(t *testing.T, client string, survivor, victim *servers.Consul, stop func()) *verify.Run {
	viaVictim := "consul://" + victim.Addr()
	run := start(t, client, time.Minute, "consul://"+survivor.Addr(), viaVictim, viaVictim, viaVictim)
	// The victim's clients get the long holds, and the survivor's client waits for them.
	must(t, run.Terminate(0))
	must(t, run.AwaitRecovery(t.Context()))
	must(t, run.Restart(0))
	defer run.Fault("node down")()
	stop()
	servers.Until(t, "the node leaves the catalog", func() bool {
		return !strings.Contains(survivor.Ask("GET", "/v1/catalog/nodes?stale", ""), victim.Node())
	})
	time.Sleep(exposure / 3)
	victim.Restart()
	return run
}

func buildClient(t *testing.T, flags ...string) string {
	program := filepath.Join(t.TempDir(), "client")
	execute(t, "go", slices.Concat([]string{"build", "-buildvcs=false", "-ldflags=-s -w", "-o", program}, flags, []string{"./client"})...)
	return program
}

// revertOverlay writes a build overlay that replaces the two backends.
func revertOverlay(t *testing.T) string {
	root, err := filepath.Abs("../../..")
	must(t, err)
	old, replace := t.TempDir(), map[string]string{}
	for _, dir := range []string{"backends/etcdlock", "backends/consullock"} {
		archive := filepath.Join(old, "sources.tar")
		execute(t, "git", "-C", root, "archive", "-o", archive, buggyCommit, dir)
		execute(t, "tar", "-C", old, "-xf", archive)
		for _, file := range goFiles(t, root, dir) {
			replace[file] = ""
		}
		for _, file := range goFiles(t, old, dir) {
			replace[filepath.Join(root, dir, filepath.Base(file))] = file
		}
	}
	overlay, err := json.Marshal(struct{ Replace map[string]string }{replace})
	must(t, err)
	path := filepath.Join(old, "overlay.json")
	must(t, os.WriteFile(path, overlay, 0o600))
	return path
}

func goFiles(t *testing.T, root, dir string) []string {
	files, err := filepath.Glob(filepath.Join(root, dir, "*.go"))
	must(t, err)
	return files
}

func execute(t *testing.T, program string, args ...string) {
	t.Helper()
	if out, err := exec.CommandContext(t.Context(), program, args...).CombinedOutput(); err != nil {
		t.Fatalf("%s %q: %v\n%s", program, args, err, out)
	}
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
