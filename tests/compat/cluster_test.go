//go:build compat

package compat_test

import (
	"fmt"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/internal/apiconv"
	"github.com/go-dlm/dlm/tests/servers"
)

const (
	releaseWithoutDaemon = "dlm-5bd436e"
	firstDaemonRelease   = "dlm-064949a"
)

// isRecent reports whether a release's command or source tree has the history, the clients,
// and the MySQL and Kubernetes backends.
func isRecent(path string) bool { return atLeast(path, "7b5c4ac") }

// atLeast reports whether a command or source tree is of this release or a later version.
// scripts/compat.sh lists the releases in order.
func atLeast(path, release string) bool {
	position := func(path string) int {
		return slices.IndexFunc(oldSources, func(source string) bool { return strings.HasSuffix(path, filepath.Base(source)) })
	}
	return path == newBinary || position(path) >= position(release)
}

func recent(releases []string) []string {
	return slices.DeleteFunc(slices.Clone(releases), func(path string) bool { return !isRecent(path) })
}

func forEachDaemonRelease(t *testing.T, test func(t *testing.T, old string)) {
	forEachRelease(t, slices.DeleteFunc(slices.Clone(oldBinaries), func(path string) bool { return filepath.Base(path) == releaseWithoutDaemon }), test)
}

// node is a member of a cluster. Its version can change between starts.
type node struct {
	*servers.DLM
	t                  *testing.T
	name, peer, binary string
}

func newNodes(t *testing.T, count int) (nodes []*node) {
	for i := range count {
		n := &node{DLM: servers.NewDLM(t), t: t, name: fmt.Sprint("n", i+1), peer: servers.FreeAddr(t)}
		t.Cleanup(func() {
			if log := n.Log(); t.Failed() {
				t.Logf("the log of %s ends with:\n%s", n.name, log[max(0, len(log)-4000):])
			}
		})
		nodes = append(nodes, n)
	}
	return nodes
}

// start starts a standalone node, unless the arguments say otherwise.
func (n *node) start(binary string, args ...string) *node {
	n.binary = binary
	n.StartWith(binary, append([]string{"--name", n.name, servers.DLMSlowCommits}, args...)...)
	return n
}

func (n *node) startAmong(nodes []*node, binary string, args ...string) *node {
	peers := strings.Join(apiconv.Map(nodes, func(n *node) string { return n.peer }), ",")
	return n.start(binary, append(args, "--peer-listen", n.peer, "--peers", peers)...)
}

// startCluster starts each node with the binary at its index.
func startCluster(nodes []*node, binaries ...string) {
	for i, n := range nodes {
		n.startAmong(nodes, binaries[i])
	}
	for _, n := range nodes {
		n.WaitReady()
	}
}

func urlOf(nodes ...*node) string {
	return "dlm://" + strings.Join(apiconv.Map(nodes, (*node).Addr), ",")
}

// client returns a command whose calls to this node outlast a stall.
func (n *node) client(binary string) command { return command{binary, urlOf(n) + "?timeout=30s"} }

func (n *node) connect() *remotelock.Backend {
	n.t.Helper()
	b, err := remotelock.New(n.t.Context(), []string{n.Addr()}, &remotelock.Options{Timeout: 30 * time.Second})
	must(n.t, err)
	n.t.Cleanup(func() { b.Close() })
	return b
}

// lead makes the node the leader.
func (n *node) lead() {
	n.t.Helper()
	if n.WaitReady(); !n.Status().Leads() {
		n.client(n.binary).run(n.t, 0, "", "cluster", "transfer", n.name)
	}
	servers.Until(n.t, n.name+" leads", func() bool { return n.Status().Leads() })
	n.WaitReady()
}

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}
