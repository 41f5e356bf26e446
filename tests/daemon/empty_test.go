package daemon_test

import (
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// endPause checks that nothing is granted, and ends the pause with the command that the refusal prints.
func endPause(client func(args ...string) *process) {
	refused := client("--connect-timeout=5s", "run", "--no-wait", "held", "--", "true") // it retries for that long
	refused.t.Helper()
	refused.wait(69, "grants are paused", "23h59m")
	command := refused.stderr.Await(refused.t, "`dlm ([^`]*)`")
	client("doctor").wait(78, "grants are paused", command)
	client(strings.Fields(command)...).wait(0, "shortened the pause")
	client("run", "--no-wait", "held", "--", "true").wait(0)
}

func editFile(t *testing.T, path, pattern, replacement string) {
	edited := regexp.MustCompile(pattern).ReplaceAllString(readFile(t, path), replacement)
	must(t, os.WriteFile(path, []byte(edited), 0o600))
}

// Each start has another home directory, so only the files beside the settings remain.
func TestClusterOnEmptyVolumesPauses(t *testing.T) {
	t.Parallel()
	for name, change := range map[string]func(t *testing.T, config string){
		"the files of init":          func(*testing.T, string) {},
		"the files of an older init": func(t *testing.T, config string) { editFile(t, config, `(?m)^new-cluster:.*`, "") },
	} {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c, _ := initCluster(t)
			for _, name := range []string{"n1", "n2", "n3"} {
				change(t, filepath.Join(c.dir, name, "dlm.yaml"))
			}
			c.startAll().admin("acquire", "--ttl=10m", "held").wait(0)
			for name, n := range c.nodes {
				n.signal(syscall.SIGKILL).wait(-1)
				must(t, os.RemoveAll(filepath.Join(c.dir, name, "raft-"+name)))
			}
			c.startAll()
			for _, n := range c.nodes {
				n.stderr.Await(t, "shorten-pause 0s.*this node has had a cluster")
			}
			endPause(c.admin)
		})
	}
}

func TestPackagedNodeOnAnEmptyVolumePauses(t *testing.T) {
	t.Parallel()
	volume, config, addr := t.TempDir(), filepath.Join(t.TempDir(), "dlm.yaml"), freeAddr(t)
	settings := strings.NewReplacer("127.0.0.1:7420", addr, "/var/lib/dlm", volume).Replace(packaged(t, "dlm.yaml"))
	must(t, os.WriteFile(config, []byte(settings), 0o600))
	start := func() *node {
		p := spawn(t, nil, dlmPath, "serve", "--config", config, servers.DLMSlowCommits)
		return (&node{p, p.stderr.Await(t, `msg=serving addr=(\S+)`)}).ready()
	}

	n := start()
	n.cli("acquire", "--ttl=10m", "held").wait(0)
	n.signal(syscall.SIGKILL).wait(-1)
	n = start()
	n.cli("run", "--no-wait", "free", "--", "true").wait(0) // a restart on its data does not pause

	n.signal(syscall.SIGKILL).wait(-1)
	must(t, os.RemoveAll(volume))
	start().signal(syscall.SIGKILL).wait(-1)
	endPause(start().cli) // the pause survives a restart
}

func TestWaitingCommandsWarnOfThePause(t *testing.T) {
	t.Parallel()
	n := serve(t, "--pause-if-empty").ready()
	var waiters []*process
	for i, flags := range []string{"", "--quiet", "--wait=1h", "--shared", "--slots=2", "--any=a,b", "--shards=2", "--min-hold=1h", "--takeover=1h"} {
		// With this timeout, no command reports the pause by giving up.
		command := fmt.Sprintf("run --connect-timeout=1h %s k%d -- true", flags, i)
		waiters = append(waiters, n.cli(strings.Fields(command)...))
	}
	for _, waiter := range append(waiters, n.cli("acquire", "--connect-timeout=1h", "k")) {
		waiter.stderr.Await(t, "grants are paused.*shorten-pause")
	}
}
