package engine

// The tests of this package send single requests through the transport. Those that
// slow down or damage whole nodes are in package raftlock: slow_test.go,
// repair_test.go, readdress_test.go and failover_test.go.

import (
	"context"
	"errors"
	"fmt"
	"io"
	"log/slog"
	"net"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

func must(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// blankState is a state machine whose snapshots are zeros of a fixed size.
type blankState struct {
	size    int
	applied atomic.Uint64
}

func (s *blankState) Apply(l *raft.Log) any {
	s.applied.Store(l.Index)
	return nil
}

func (s *blankState) Restore(r io.ReadCloser) error {
	_, err := io.Copy(io.Discard, r)
	return err
}

func (s *blankState) Persist(sink raft.SnapshotSink) error {
	_, err := sink.Write(make([]byte, s.size))
	return err
}

func (s *blankState) Applied() uint64                     { return s.applied.Load() }
func (s *blankState) Copy() ([]byte, uint64)              { return make([]byte, s.size), s.Applied() }
func (s *blankState) Snapshot() (raft.FSMSnapshot, error) { return s, nil }
func (s *blankState) Release()                            {}

// hookedLog is a log in memory that calls a hook before it stores entries.
type hookedLog struct {
	*raft.InmemStore
	hook atomic.Pointer[func() error]
}

func (l *hookedLog) onWrite(hook func() error) { l.hook.Store(&hook) }

func (l *hookedLog) StoreLogs(entries []*raft.Log) error {
	if hook := l.hook.Load(); hook != nil {
		if err := (*hook)(); err != nil {
			return err
		}
	}
	return l.InmemStore.StoreLogs(entries)
}

// testNode is a member of a cluster in memory, and its own [Peers].
type testNode struct {
	*Raft
	cluster  map[string]*testNode // by ID
	log      *hookedLog
	isolated atomic.Bool // requests from and to it are lost
}

var errUnreachable = errors.New("unreachable")

func (n *testNode) reaches(other *testNode) bool { return !n.isolated.Load() && !other.isolated.Load() }

func (n *testNode) Dial(_ context.Context, to Endpoint) (net.Conn, error) {
	other := n.cluster[to.ID]
	if !n.reaches(other) {
		return nil, errUnreachable
	}
	near, far := net.Pipe()
	context.AfterFunc(n.ctx, func() { near.Close() })
	context.AfterFunc(other.ctx, func() { far.Close() })
	other.Accept(far)
	return lossyConn{near, n, other}, nil
}

func (n *testNode) Probe(_ context.Context, node Endpoint) (Health, error) {
	other := n.cluster[node.ID]
	if !n.reaches(other) {
		return Health{}, errUnreachable
	}
	return other.Health(), nil
}

type lossyConn struct {
	net.Conn
	from, to *testNode
}

func (c lossyConn) Write(p []byte) (int, error) {
	if !c.from.reaches(c.to) {
		return len(p), nil
	}
	return c.Conn.Write(p)
}

func (n *testNode) header() raft.RPCHeader {
	self := n.cfg.Self
	return raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(self.ID), Addr: []byte(self.RaftAddr())}
}

// commit commits an entry, and waits until the followers know that.
func (n *testNode) commit(t *testing.T) {
	t.Helper()
	_, err := n.Lead(func() { t.Error("the leader resigned") }).Commit([]byte("entry"))
	must(t, err)
	time.Sleep(n.cfg.Timing.Heartbeat)
}

func startNode(t *testing.T, id string, cluster map[string]*testNode) *testNode {
	ctx, halt := context.WithCancel(t.Context())
	logger := slog.New(slog.DiscardHandler)
	n := &testNode{cluster: cluster, log: &hookedLog{InmemStore: raft.NewInmemStore()}}
	n.Raft = New(ctx, Config{
		Self:   Endpoint{ID: id, Name: id, Addr: id + ":1"},
		Timing: Timing{Heartbeat: 500 * time.Millisecond}, Compaction: Compaction{Threshold: 1 << 30},
		Log: n.log, Snapshots: raft.NewInmemSnapshotStore(), State: &blankState{size: 100}, Peers: n,
		LeaderChanged: func() {}, Halt: func(error) { halt() },
		Logger: logger, LibraryLogger: NewLibraryLogger(logger),
	})
	must(t, n.Start())
	go n.Run()
	t.Cleanup(func() { must(t, n.Shutdown().Error()) })
	return n
}

// withCluster runs a test on three nodes in fake time.
func withCluster(t *testing.T, test func(t *testing.T, leader, follower, other *testNode)) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		t.Cleanup(func() { time.Sleep(time.Minute) }) // lets the timers of requests end
		cluster := make(map[string]*testNode)
		var nodes []*testNode
		var members raft.Configuration
		for i := range 3 {
			n := startNode(t, fmt.Sprint("n", i), cluster)
			cluster[n.cfg.Self.ID] = n
			nodes = append(nodes, n)
			members.Servers = append(members.Servers, raft.Server{ID: n.cfg.Self.RaftID(), Address: n.cfg.Self.RaftAddr()})
		}
		// The others have no membership until they hear from this node, so it wins the election.
		must(t, nodes[0].BootstrapCluster(members).Error())
		<-nodes[0].LeaderCh()
		nodes[0].commit(t)
		test(t, nodes[0], nodes[1], nodes[2])
	})
}
