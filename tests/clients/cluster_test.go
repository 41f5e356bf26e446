package clients_test

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	_ "github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

var must = daemontest.Must

// dlmPath is the command, built once.
var dlmPath string

// The bearer tokens of the shared cluster.
const (
	appToken     = "app"
	nextAppToken = "app-next" // of the same client
	readerToken  = "reader"
	limitedToken = "limited" // its TTLs must be from 20s to 1m
)

// cluster is three nodes and a Go client.
type cluster struct {
	nodes   []*servers.DLM
	url     string // with credentials
	manager *dlm.Manager
}

func startCluster(t *testing.T) *cluster {
	nodes := servers.StartDLMCluster(t, 3, servers.DLMConfig{Program: dlmPath})
	return connect(t, nodes, urlOf(servers.DLMAddrs(nodes)))
}

func startSingleNode(t *testing.T) *cluster {
	nodes := servers.StartDLMCluster(t, 1, servers.DLMConfig{Program: dlmPath})
	return connect(t, nodes, urlOf(servers.DLMAddrs(nodes)))
}

func startSharedCluster(t *testing.T) *cluster {
	clients := fmt.Sprintf("app:\n  token-sha256: [%x, %x]\n  permissions: [acquire, read, force]\n",
		sha256.Sum256([]byte(appToken)), sha256.Sum256([]byte(nextAppToken))) + daemontest.Client(readerToken, "permissions: [read]")
	clients += daemontest.Client(limitedToken, "min-ttl: 20s", "max-ttl: 1m")
	nodes := servers.StartDLMCluster(t, 3, servers.DLMConfig{
		Program: dlmPath, Args: []string{servers.DLMSlowCommits, "--clients-file", daemontest.File(t, clients)},
	})
	return connect(t, nodes, urlOf(servers.DLMAddrs(nodes)))
}

// startSecureCluster runs nodes from the files of `dlm cluster init`.
func startSecureCluster(t *testing.T) *cluster {
	dir, names := filepath.Join(t.TempDir(), "locks"), []string{"n1", "n2", "n3"}
	args := []string{"cluster", "init", dir}
	for _, name := range names {
		args = append(args, "--node", fmt.Sprintf("%s=127.0.0.1:%d", name, servers.PortRange(t, 2)))
	}
	output, err := servers.ChildCommand(t.Context(), dlmPath, args...).Output()
	must(t, err)
	for _, name := range names {
		node := servers.ChildCommand(t.Context(), dlmPath, "serve", servers.DLMSlowCommits, "--config", filepath.Join(dir, name, "dlm.yaml"))
		must(t, node.Start())
		t.Cleanup(func() { _ = node.Wait() }) // it has been killed
	}
	return connect(t, nil, string(regexp.MustCompile(`dlms://[^']*`).Find(output)))
}

// connect waits until the cluster has a leader.
func connect(t *testing.T, nodes []*servers.DLM, url string) *cluster {
	c := &cluster{nodes: nodes, url: url}
	servers.Until(t, "a node responds", func() bool {
		c.manager, _ = dlmurl.Open(t.Context(), url, nil)
		return c.manager != nil
	})
	t.Cleanup(func() { _ = c.manager.Close(t.Context()) }) // the context has ended: the locks go with the nodes
	servers.Until(t, "the cluster serves", func() bool {
		_, err := c.manager.GetLock(t.Context(), "ready")
		return err == nil
	})
	return c
}

func urlOf(addrs []string) string {
	return "dlm://" + strings.Join(addrs, ",") + "?token=" + appToken
}

func killLeader(t *testing.T, c *cluster) { c.nodes[servers.DLMLeader(t, c.nodes)].Kill() }

func restartAll(_ *testing.T, c *cluster) {
	for _, node := range c.nodes {
		node.Kill()
	}
	for _, node := range c.nodes {
		node.Start()
	}
}

// restartEmpty replaces a single node with one that has lost its data.
func restartEmpty(t *testing.T, c *cluster) {
	c.nodes[0].Kill()
	must(t, os.RemoveAll(c.nodes[0].DataDir()))
	c.nodes[0].Start()
}

// waiterMeetsNewCluster requires waits to fail, because the holder still counts on its lock.
func waiterMeetsNewCluster(s *scene) {
	key := s.key("k")
	s.goLock(key, nil)
	waiter := s.open(s.url).acquire(agent.Request{Key: key, Label: "client"})
	s.awaitQueue(key, "client")
	goResult := make(chan error, 1)
	go func() {
		_, err := s.manager.Acquire(s.bounded(), key, time.Minute, &dlm.AcquireOptions{Label: "go"})
		goResult <- err
	}()
	s.awaitQueue(key, "client", "go")
	s.awaitFault()
	daemontest.WantText(s, waiter.reply().Message, "not in the cluster")
	err := <-goResult
	daemontest.WantText(s, fmt.Sprint(err), "not in the cluster")
	if errors.Is(err, context.DeadlineExceeded) {
		s.Errorf("the Go waiter failed only with its context: %v", err)
	}
}

// rebuildAlone gives a member the data of a node that has run without peers.
func rebuildAlone(t *testing.T, c *cluster) {
	member, alone := c.nodes[0], servers.NewDLM(t)
	member.Terminate()
	must(t, os.RemoveAll(member.DataDir()))
	alone.StartWith(dlmPath, "--data-dir", member.DataDir())
	alone.WaitReady()
	alone.Kill()
	member.Start()
	servers.Until(t, "the member responds", func() bool { return member.Status().NodeID != "" })
}

// newClientMeetsTwoClusters requires a new client to use the cluster of the majority.
func newClientMeetsTwoClusters(s *scene) {
	s.awaitFault()
	key := s.key("k")
	lock := s.open(s.url).hold(agent.Request{Key: key})
	s.wantHolders(key, lock.token())
}
