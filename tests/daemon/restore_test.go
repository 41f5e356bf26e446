package daemon_test

import (
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/internal/daemon/daemontest"
)

func backupOf(t *testing.T, n *node, phrases ...string) string {
	t.Helper()
	file := filepath.Join(t.TempDir(), "backup")
	cli(t, urlOf(n))("cluster", "snapshot", file).wait(0, phrases...)
	return file
}

// defaultPause returns what dlm cluster restore says about a backup in a new cluster.
func defaultPause(t *testing.T, file string, args ...string) *process {
	return cli(t, urlOf(serve(t, args...).ready()))("cluster", "restore", file)
}

func TestCounterAheadOfTheClockNeedsAFloor(t *testing.T) {
	t.Parallel()
	old := serve(t, "--token-floor=4000000000000000", "--grant-delay=0").ready()
	file := backupOf(t, old)
	last := nextToken(t, old)
	old.signal(syscall.SIGTERM).wait(0)

	const refusal = "needs an explicit token floor above 4000000000000000"
	fresh := serve(t).ready()
	run := cli(t, urlOf(fresh))
	run("cluster", "restore", file).wait(64, refusal)
	run("cluster", "restore", file, "--token-floor=4000000000000000").wait(64, refusal)
	spawn(t, nil, dlmPath, "serve", "--listen=127.0.0.1:0", "--restore", file).wait(78, refusal)
	req, err := http.NewRequestWithContext(t.Context(), http.MethodPost, "http://"+fresh.addr+"/dlm.v1.ClusterService/Restore",
		strings.NewReader(`{"token_floor":4000000000000000,"grant_delay":"0s","source":{"last_token":4000000000000000}}`))
	must(t, err)
	req.Header.Set("Content-Type", "application/json")
	res, err := http.DefaultClient.Do(req)
	must(t, err)
	if must(t, res.Body.Close()); res.StatusCode != http.StatusBadRequest {
		t.Errorf("the API responded with %s", res.Status)
	}

	explicit := []string{fmt.Sprint("--token-floor=", last), "--grant-delay=0"}
	run(append([]string{"cluster", "restore", file}, explicit...)...).wait(0)
	first := nextToken(t, fresh)
	second := nextToken(t, serve(t, append(explicit, "--restore", file)...).ready())
	if first <= last || second <= first {
		t.Errorf("the tokens are %d, %d and %d", last, first, second)
	}
}

func TestRestoreStatesAndShortensThePause(t *testing.T) {
	t.Parallel()
	file, audit := backupOf(t, serve(t).ready()), filepath.Join(t.TempDir(), "audit.log")
	n := serve(t, "--restore", file, "--audit-log", audit).ready()
	run := cli(t, urlOf(n))
	said := run("cluster", "restore", file, "--grant-delay=2s")
	if said.wait(0, "dlm cluster shorten-pause"); !strings.Contains(said.stderr.String(), "paused for 2") || strings.Contains(said.stderr.String(), "for 2s") {
		t.Errorf("the pause is 24h, and the command said: %s", &said.stderr)
	}
	run("cluster", "shorten-pause", "soon").wait(64, "soon")
	run("cluster", "shorten-pause", "2d").wait(0, "the pause is unchanged")
	run("cluster", "shorten-pause", "0").wait(0, "shortened the pause from 2", "to 0s")
	run("acquire", "k").wait(0)
	records, err := os.ReadFile(audit)
	must(t, err)
	wantText(t, string(records), `"action":"shorten-pause"`, `\"shortenPauseTo\":\"0s\"`, `\"pausedBefore\":\"86`)
}

func TestPauseFollowsMaxTTL(t *testing.T) {
	t.Parallel()
	h := newHost(t, "n1")
	run := cli(t, urlOf(h.start().ready()))
	handle := run("acquire", "--ttl=1h30m", "k").wait(0)
	h.stop().start("--max-ttl=1m").ready()
	defaultPause(t, backupOf(t, h.node)).wait(0, "paused for 1h29m")
	run("release", handle).wait(0)
	file := backupOf(t, h.node)
	defaultPause(t, file).wait(0, "paused for 1m0s")
	defaultPause(t, file, "--max-ttl=2h").wait(0, "paused for 2h0m0s")
}

func TestRestoreMayStayInTheSettings(t *testing.T) {
	t.Parallel()
	file, h := backupOf(t, serve(t).ready()), newHost(t, "n1")
	config := daemontest.File(t, "restore: "+file+"\ngrant-delay: 0s\n")
	run := cli(t, urlOf(h.start("--config", config).ready()))
	run("acquire", "--ttl=1h", "held").wait(0)
	for _, change := range []func(){
		func() {},
		func() { run("cluster", "snapshot", file).wait(0) },
		func() { must(t, os.Remove(file)) },
	} {
		change()
		h.stop().start("--config", config).ready()
		nextToken(t, h.node)
	}
	run("ls").wait(0, "held")
	check := []string{"serve", "--check", "--config", config, "--data-dir", h.dir}
	spawn(t, nil, dlmPath, check...).wait(0)
	h.stop().wipe()
	spawn(t, nil, dlmPath, check...).wait(78, "restore", "no such file")
}

func TestBackupWithoutAQuorum(t *testing.T) {
	t.Parallel()
	hosts := newHosts(t, 3)
	startHosts(hosts, "--max-ttl=1h")
	survivor, fromDir := hosts[0], filepath.Join(t.TempDir(), "backup")
	last := nextToken(t, survivor.node)
	backupOf(t, survivor.node) // the node has now seen the settings of the others
	hosts[1].kill().wipe()
	hosts[2].kill().wipe()
	readDir := func() *process {
		return spawn(t, nil, dlmPath, "cluster", "snapshot", fromDir, "--data-dir", survivor.dir)
	}
	readDir().wait(69, "in use")
	before := listing(t, survivor.kill().dir)
	readDir().wait(0, "possibly stale")
	if after := listing(t, survivor.dir); after != before {
		t.Errorf("the directory changed from\n%sto\n%s", before, after)
	}
	fromNode := backupOf(t, survivor.start(peersFlag(hosts...), "--max-ttl=1h").node, "possibly stale")
	survivor.stop()

	for _, file := range []string{fromDir, fromNode} {
		fresh := serve(t).ready()
		run := cli(t, urlOf(fresh))
		run("cluster", "restore", file).wait(0, "possibly stale", "paused for 1h0m0s")
		run("cluster", "shorten-pause", "0").wait(0)
		if token := nextToken(t, fresh); token <= last {
			t.Errorf("token %d follows %d", token, last)
		}
	}
}

// listing gives the name, size and time of each file below a directory.
func listing(t *testing.T, dir string) (text string) {
	must(t, filepath.Walk(dir, func(path string, info os.FileInfo, err error) error {
		if err == nil {
			text += fmt.Sprintln(path, info.Size(), info.ModTime())
		}
		return err
	}))
	return text
}
