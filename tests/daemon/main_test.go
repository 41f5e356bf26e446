// Package daemon_test tests `dlm serve` and remotelock over TCP.
package daemon_test

import (
	"context"
	"fmt"
	"io"
	"log"
	"net/http"
	"os"
	"os/exec"
	"runtime/debug"
	"slices"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

var (
	must     = daemontest.Must
	wantText = daemontest.WantText
)

// dlmPath is the command, built once.
var dlmPath string

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "dlm-daemon-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	if dlmPath, err = servers.BuildDLM(dir); err != nil {
		log.Panic(err)
	}
	debug.SetGCPercent(800) // the heap is small, and collections would dominate
	m.Run()
}

// process is a child process. It is stopped when the test ends.
type process struct {
	t              *testing.T
	cmd            *exec.Cmd
	stdout, stderr daemontest.Log
	exited         chan struct{}
}

func spawn(t *testing.T, env []string, program string, args ...string) *process {
	t.Helper()
	return spawnOn(t, nil, env, program, args...)
}

// spawnOn is spawn on a disk that can be slowed. It may be nil.
func spawnOn(t *testing.T, disk *servers.Disk, env []string, program string, args ...string) *process {
	t.Helper()
	if _, err := exec.LookPath(program); err != nil {
		servers.Missing(t, err.Error())
	}
	ctx, cancel := context.WithCancel(context.Background())
	p := &process{t: t, cmd: servers.ChildCommand(ctx, program, args...), exited: make(chan struct{})}
	// PLANTED_BUG is the switch of tests/mutants.
	p.cmd.Env = append(servers.ChildEnv(t.TempDir(), "PLANTED_BUG="+os.Getenv("PLANTED_BUG")), env...)
	p.cmd.Stdout, p.cmd.Stderr = &p.stdout, &p.stderr
	p.cmd.Cancel = func() error { return syscall.Kill(-p.cmd.Process.Pid, syscall.SIGKILL) }
	p.cmd.WaitDelay = daemontest.Patience // output that is unread by then is lost
	must(t, disk.Start(p.cmd))
	go func() {
		defer close(p.exited)
		_ = p.cmd.Wait() // the exit code is in ProcessState
	}()
	t.Cleanup(func() {
		cancel()
		if <-p.exited; t.Failed() {
			t.Logf("%q:\n%.2000s%.4000s", args, &p.stdout, &p.stderr)
		}
	})
	return p
}

func (p *process) signal(s syscall.Signal) *process {
	must(p.t, p.cmd.Process.Signal(s))
	return p
}

// wait checks the exit code and the output, and returns standard output.
func (p *process) wait(code int, phrases ...string) string {
	p.t.Helper()
	select {
	case <-p.exited:
	case <-time.After(2 * rig.Timeout):
		p.t.Fatalf("%q did not exit", p.cmd.Args[1:])
	}
	if p.cmd.ProcessState.ExitCode() != code {
		p.t.Fatalf("%q: %v, want exit code %d", p.cmd.Args[1:], p.cmd.ProcessState, code)
	}
	wantText(p.t, p.stdout.String()+p.stderr.String(), phrases...)
	return strings.TrimSpace(p.stdout.String())
}

// cli returns a function that starts dlm on a backend.
func cli(t *testing.T, backend string, env ...string) func(args ...string) *process {
	return func(args ...string) *process {
		return spawn(t, append(env, "DLM_BACKEND="+backend), dlmPath, append([]string{"--connect-timeout=30s"}, args...)...)
	}
}

// node is a running `dlm serve`.
type node struct {
	*process
	addr string
}

// stableLeader keeps a stall from starting an election.
const stableLeader = "--heartbeat-timeout=3s"

func serve(t *testing.T, args ...string) *node {
	t.Helper()
	return serveOn(t, nil, args...)
}

func serveOn(t *testing.T, disk *servers.Disk, args ...string) *node {
	t.Helper()
	if !slices.Contains(args, "--store") && !slices.Contains(args, "--peer-listen") {
		args = append(args, servers.DLMSlowCommits)
	}
	p := spawnOn(t, disk, nil, dlmPath, append([]string{"serve", "--listen", "127.0.0.1:0"}, args...)...)
	return &node{p, p.stderr.Await(t, `msg=serving addr=(\S+)`)}
}

func (n *node) get(path string) string {
	req, err := http.NewRequestWithContext(n.t.Context(), http.MethodGet, "http://"+n.addr+path, nil)
	must(n.t, err)
	req.Header.Set("Authorization", "Bearer ops")
	res, err := http.DefaultClient.Do(req)
	must(n.t, err)
	defer res.Body.Close()
	body, err := io.ReadAll(res.Body)
	must(n.t, err)
	return string(body)
}

func (n *node) ready() *node {
	n.t.Helper()
	servers.Until(n.t, "the node is ready", func() bool { return n.get("/readyz") == "ok\n" })
	return n
}

// metric returns 0 for a series that does not exist.
func (n *node) metric(series string) (value float64) {
	_, rest, _ := strings.Cut(n.get("/metrics"), "\n"+series+" ")
	_, _ = fmt.Sscan(rest, &value)
	return value
}

func addrs(nodes ...*node) []string {
	return apiconv.Map(nodes, func(n *node) string { return n.addr })
}

func urlOf(nodes ...*node) string {
	return "dlm://" + strings.Join(addrs(nodes...), ",") + "?timeout=30s"
}

// dial retries, as a busy machine can exceed the timeout.
func dial(t *testing.T, opts *remotelock.Options, endpoints ...string) (b *remotelock.Backend) {
	t.Helper()
	servers.Until(t, "a node responds", func() bool {
		b, _ = remotelock.New(t.Context(), endpoints, opts)
		return b != nil
	})
	t.Cleanup(func() { b.Close() })
	return b
}
