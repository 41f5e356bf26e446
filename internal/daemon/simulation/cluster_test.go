package simulation_test

import (
	"context"
	"fmt"
	"log/slog"
	"net"
	"os"
	"runtime"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"time"

	"github.com/prometheus/client_golang/prometheus"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/backends/raftlock"
	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/internal/certs/certstest"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

const (
	ms         = time.Millisecond
	sec        = time.Second
	defaultTTL = 30 * sec
)

var must = daemontest.Must

func TestMain(m *testing.M) {
	runtime.GOMAXPROCS(2) // a node then runs one handshake at a time, as its one modelled core can
	// A sync takes real time, but no virtual time, so the logs are kept in memory.
	if _, err := os.Stat("/dev/shm"); err == nil {
		os.Setenv("TMPDIR", "/dev/shm")
	}
	os.Exit(m.Run())
}

// role is what the daemon tells its server about the node.
type role struct {
	dlmv1connect.UnimplementedClusterServiceHandler
	node *raftlock.Node
}

func (r role) Role() (string, bool, bool) {
	s := r.node.Stats()
	return s.ClusterID, s.HasLeader && !s.Refusing, s.Leader
}
func (r role) Ready(ctx context.Context) error { return r.node.Ready(ctx) }
func (role) Classify(err error) error          { return err }

// cluster is some API servers and their clients.
type cluster struct {
	t     *testing.T
	net   *network
	hosts []*host
	nodes []*raftlock.Node
	apis  []string
	stops []func()

	mu       sync.Mutex
	managers []*dlm.Manager

	// These count the events of the locks under "held/".
	renewed, failed, lost atomic.Int64
}

func newCluster(t *testing.T, hosts int) *cluster {
	c := &cluster{t: t, net: &network{ca: certstest.NewCA(t, "ca"), listeners: map[string]*listener{}}}
	c.net.costs.Store(measured(1))
	for i := range hosts {
		c.hosts, c.apis = append(c.hosts, new(host)), append(c.apis, fmt.Sprintf("127.0.0.%d:7420", i+1))
		c.net.listen(c.hosts[i], c.apis[i], true)
	}
	t.Cleanup(func() {
		for _, h := range c.hosts {
			h.kill()
		}
		each(len(c.managers), func(i int) { c.managers[i].Close(ended()) })
		for _, stop := range c.stops {
			stop()
		}
		time.Sleep(2 * time.Minute) // for the timers of closed connections
	})
	return c
}

// serve starts the API server of a host. Unset fields get defaults.
func (c *cluster) serve(i int, cfg server.Config) {
	discard := slog.New(slog.DiscardHandler)
	cfg.Logger, cfg.Audit, cfg.Registry = discard, discard, prometheus.NewRegistry()
	cfg.Auth, cfg.Limits, cfg.TLS = daemontest.Auth(c.t, ""), server.DefaultLimits(), c.net.serverTLS(c.hosts[i])
	srv, err := server.New(cfg)
	must(c.t, err)
	go srv.Serve(c.net.listeners[c.apis[i]])
	c.stops = append(c.stops, func() {
		srv.Shutdown(ended())
		cfg.Backend.Close()
	})
}

// startRaft starts three Raft nodes.
func startRaft(t *testing.T) *cluster {
	dir := t.TempDir()
	c := newCluster(t, 3)
	var peers []string
	for i, h := range c.hosts {
		peers = append(peers, fmt.Sprintf("127.0.0.%d:7421", i+1))
		c.net.listen(h, peers[i], false)
	}
	for i, h := range c.hosts {
		node, err := raftlock.Start(raftlock.Config{
			Dir: fmt.Sprint(dir, "/", i), Listener: c.net.listeners[peers[i]], Peers: peers,
			Dial: func(_ context.Context, addr string) (net.Conn, error) {
				conn, err := c.net.dial(h, addr)
				if err != nil {
					return nil, err
				}
				return conn, nil
			},
		})
		must(t, err)
		backend, err := raftlock.New(node, nil)
		must(t, err)
		c.serve(i, server.Config{Backend: backend, Cluster: role{node: node}})
		c.nodes, c.stops = append(c.nodes, node), append(c.stops, func() { node.Close() })
	}
	for _, n := range c.nodes {
		must(t, n.WaitReady(t.Context()))
	}
	return c
}

func ended() context.Context {
	ctx, cancel := context.WithCancel(context.Background())
	cancel()
	return ctx
}

// each calls f concurrently for 0 to n-1.
func each(n int, f func(int)) {
	var running sync.WaitGroup
	for i := range n {
		running.Go(func() { f(i) })
	}
	running.Wait()
}

func (c *cluster) leader() *host {
	for i, n := range c.nodes {
		if !c.hosts[i].dead && n.Stats().Leader {
			return c.hosts[i]
		}
	}
	c.t.Fatal("no leader")
	return nil
}

// Observe implements dlm.Observer.
func (c *cluster) Observe(e dlm.Event) {
	switch {
	case !strings.HasPrefix(e.Key, "held/"):
	case e.Kind == dlm.EventExtended:
		c.renewed.Add(1)
	case e.Kind == dlm.EventExtendFailed:
		c.failed.Add(1)
	case e.Kind == dlm.EventLost && e.Reason != dlm.ReasonClosed:
		c.lost.Add(1)
	}
}

func (c *cluster) options() *remotelock.Options { return &remotelock.Options{Dial: c.net.dialAPI} }

// client returns a manager with default settings. It may be called from any goroutine.
func (c *cluster) client() *dlm.Manager {
	m, err := remotelock.NewLockManager(c.t.Context(), c.apis, &dlm.LockConfig{Observer: c}, c.options())
	if err != nil {
		c.t.Error(err)
		runtime.Goexit()
	}
	c.mu.Lock()
	defer c.mu.Unlock()
	c.managers = append(c.managers, m)
	return m
}

// backend returns a client without a manager.
func (c *cluster) backend() *remotelock.Backend {
	b, err := remotelock.New(c.t.Context(), c.apis, c.options())
	must(c.t, err)
	c.t.Cleanup(func() { b.Close() })
	return b
}

// holders starts clients evenly over one renewal interval, each with some locks.
func (c *cluster) holders(clients, locks int, ttl time.Duration) {
	each(clients, func(i int) {
		time.Sleep(ttl / 3 * time.Duration(i) / time.Duration(clients))
		m := c.client()
		each(locks, func(j int) {
			if _, err := m.TryLock(c.t.Context(), fmt.Sprintf("held/%d/%d", i, j), ttl); err != nil {
				c.t.Error(err)
			}
		})
	})
}

func (c *cluster) wantNoLoss() {
	c.t.Helper()
	if lost := c.lost.Load(); lost > 0 || c.renewed.Load() == 0 {
		c.t.Errorf("%d locks were lost, and %d renewed", lost, c.renewed.Load())
	}
}
