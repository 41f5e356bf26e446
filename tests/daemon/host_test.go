package daemon_test

import (
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/tests/servers"
)

// host is a machine of a Raft cluster. Its data directory and addresses outlive
// its process, and a test may change them between starts.
type host struct {
	*node // the latest process

	t                       *testing.T
	name, dir, listen, peer string
	disk                    *servers.Disk // set it before a start to slow syncs
}

func newHost(t *testing.T, name string) *host {
	return &host{t: t, name: name, dir: filepath.Join(t.TempDir(), "raft"), listen: freeAddr(t), peer: freeAddr(t)}
}

// newHosts returns the hosts n1, n2 and so on. None of them runs yet.
func newHosts(t *testing.T, count int) (hosts []*host) {
	for i := range count {
		hosts = append(hosts, newHost(t, fmt.Sprint("n", i+1)))
	}
	return hosts
}

// startHosts starts the hosts as each other's peers, and waits until all are ready.
func startHosts(hosts []*host, args ...string) {
	for _, h := range hosts {
		h.start(append([]string{peersFlag(hosts...)}, args...)...)
	}
	for _, h := range hosts {
		h.ready()
	}
}

func peersFlag(hosts ...*host) string {
	return "--peers=" + strings.Join(apiconv.Map(hosts, func(h *host) string { return h.peer }), ",")
}

// start runs `dlm serve`, and returns when it listens.
func (h *host) start(args ...string) *host {
	h.t.Helper()
	h.node = serveOn(h.t, h.disk, append([]string{"--name", h.name, "--data-dir", h.dir, "--listen", h.listen, "--peer-listen", h.peer}, args...)...)
	return h
}

func (h *host) stop() *host {
	h.t.Helper()
	h.signal(syscall.SIGTERM).wait(0)
	return h
}

func (h *host) kill() *host {
	h.t.Helper()
	h.signal(syscall.SIGKILL).wait(-1)
	return h
}

// wipe empties the disk of a host that does not run.
func (h *host) wipe() *host {
	h.t.Helper()
	must(h.t, os.RemoveAll(h.dir))
	return h
}

func hostsURL(hosts ...*host) string {
	return urlOf(apiconv.Map(hosts, func(h *host) *node { return h.node })...)
}
