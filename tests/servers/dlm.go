package servers

import (
	"bytes"
	"context"
	"fmt"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strconv"
	"strings"
	"sync"
	"syscall"
)

// DLMConfig configures a cluster of "dlm serve" processes. All that it does not
// set has its production default.
type DLMConfig struct {
	// Program is the dlm command. If empty, it is built once for this process.
	Program string
	// Args are further arguments of "dlm serve".
	Args []string
	// Partitions sends peer traffic through proxies, for [DLM.Isolate].
	Partitions bool
	// SlowDisks gives each node a [Disk], for [DLM.Disk].
	SlowDisks bool
	// JournalSize is the max_size of each node's journal, if it is not the default.
	JournalSize string
}

// DLMSlowCommits is an argument of "dlm serve" that lets a commit take 4s instead of
// 2s before the leader resigns and fails its calls.
const DLMSlowCommits = "--heartbeat-timeout=1s"

// DLM is one node of a Raft cluster. It keeps its ports and data across restarts.
type DLM struct {
	member
	index int
	mesh  *peerMesh
}

// BuildDLM builds the dlm command into a directory, and returns its path.
func BuildDLM(dir string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), buildPatience)
	defer cancel()
	path := filepath.Join(dir, "dlm")
	// Unlike go build, go run keeps the linked program in the build cache, so all test
	// packages share one link. It "runs" the program by copying it to path.
	build := exec.CommandContext(ctx, "go", "run", "-exec=cp", "github.com/go-dlm/dlm/cmd/dlm", path)
	if out, err := build.CombinedOutput(); err != nil {
		return "", fmt.Errorf("building dlm: %w: %s", err, out)
	}
	return path, nil
}

// builtDLM is the command. Its file is unlinked at once, because no test can remove it last.
var builtDLM = sync.OnceValues(func() (*os.File, error) {
	dir, err := os.MkdirTemp("", "dlm-command-")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(dir)
	path, err := BuildDLM(dir)
	if err != nil {
		return nil, err
	}
	return os.Open(path)
})

func sharedDLM(tb TB) string {
	tb.Helper()
	file, err := builtDLM()
	if err != nil {
		tb.Fatalf("servers: %v", err)
	}
	return fmt.Sprintf("/proc/%d/fd/%d", os.Getpid(), file.Fd())
}

// StartDLMOver starts a daemon over the store at a URL, and returns when it is ready.
func StartDLMOver(tb TB, store string) *DLM {
	tb.Helper()
	return startMembers(tb, memberSpec{what: "dlm", bin: sharedDLM(tb), count: 1}, func(i int, all []*DLM) {
		d := all[i]
		args := []string{"serve", "--listen", d.Addr(), "--store", store, "--journal", d.DataDir() + "-history.db"} // not in HOME
		d.ready, d.argv = d.checkReady, func() []string { return args }
	})[0]
}

// StartDLMCluster starts n nodes, and returns when all are ready.
func StartDLMCluster(tb TB, n int, cfg DLMConfig) []*DLM {
	tb.Helper()
	if cfg.Program == "" {
		cfg.Program = sharedDLM(tb)
	}
	var mesh *peerMesh
	var peers []string
	return startMembers(tb, memberSpec{what: "dlm", bin: cfg.Program, count: n, extraPorts: 1}, func(i int, all []*DLM) {
		if i == 0 {
			peers = nil
			for _, d := range all {
				peers = append(peers, d.peerAddr())
			}
			if cfg.Partitions {
				mesh, peers = startPeerMesh(tb, peers)
			}
		}
		d := all[i]
		if cfg.SlowDisks {
			d.disk = new(Disk)
		}
		args := append([]string{
			"serve", "--name", "n" + strconv.Itoa(i), "--listen", d.Addr(), "--data-dir", d.DataDir(),
			"--peer-listen", d.peerAddr(), "--peer-advertise", peers[i], "--peers", strings.Join(peers, ","),
		}, cfg.Args...)
		if cfg.JournalSize != "" {
			args = append(args, "--journal", "sqlite://"+d.DataDir()+"/history.db?max_size="+cfg.JournalSize)
		}
		d.index, d.mesh, d.ready, d.argv = i, mesh, d.checkReady, func() []string { return args }
	})
}

func (d *DLM) peerAddr() string { return address(d.extraPorts[0]) }

func (d *DLM) checkReady(ctx context.Context) error {
	_, err := d.request(ctx, http.MethodGet, "/readyz", nil, nil)
	return err
}

// DataDir returns the node's data directory.
func (d *DLM) DataDir() string { return filepath.Join(d.dir, "data") }

// Disk returns the node's disk, which needs [DLMConfig.SlowDisks].
func (d *DLM) Disk() *Disk { return d.disk }

// Start starts a dead node. Unlike Restart it does not wait until the node is
// ready, which needs a majority.
func (d *DLM) Start() {
	d.tb.Helper()
	if _, err := d.spawn(); err != nil {
		d.tb.Fatalf("servers: starting dlm on %s: %v", d.Addr(), err)
	}
}

// WaitExit waits for the process to end, and returns its exit code and last output.
func (d *DLM) WaitExit() (code int, output string) {
	d.tb.Helper()
	p := d.current()
	Until(d.tb, "dlm exits", p.exited)
	p.noted.Store(true)
	return p.cmd.ProcessState.ExitCode(), p.output()
}

// Terminate stops the node with SIGTERM, and fails the test unless it exits cleanly.
func (d *DLM) Terminate() {
	d.tb.Helper()
	err := d.current().signal(syscall.SIGTERM)
	if code, output := d.WaitExit(); err != nil || code != 0 {
		d.tb.Fatalf("servers: terminating dlm on %s: error %v, exit code %d:\n%s", d.Addr(), err, code, output)
	}
}

// Reload sends SIGHUP, and does not wait.
func (d *DLM) Reload() {
	d.tb.Helper()
	if err := d.current().signal(syscall.SIGHUP); err != nil {
		d.tb.Fatalf("servers: reloading dlm on %s: %v", d.Addr(), err)
	}
}

// Isolate holds back all traffic between this node and its peers until Heal.
// Clients still reach it.
func (d *DLM) Isolate() { d.mesh.apply(d.index, (*Proxy).Blackhole) }

// Heal ends Isolate. What was held back is delivered late.
func (d *DLM) Heal() { d.mesh.apply(d.index, (*Proxy).Resume) }

func (d *DLM) leads() bool {
	if !d.running() {
		return false
	}
	ctx, cancel := context.WithTimeout(context.Background(), askPatience)
	defer cancel()
	metrics, err := d.request(ctx, http.MethodGet, "/metrics", nil, nil)
	return err == nil && bytes.Contains(metrics, []byte("\ndlm_raft_is_leader 1"))
}

// DLMLeader waits until one of the nodes leads, and returns its index.
func DLMLeader(tb TB, nodes []*DLM) (index int) {
	tb.Helper()
	Until(tb, "a dlm node leads", func() bool {
		index = slices.IndexFunc(nodes, (*DLM).leads)
		return index >= 0
	})
	return index
}

// DLMAddrs returns the client addresses of nodes.
func DLMAddrs(nodes []*DLM) []string { return memberAddrs(nodes) }
