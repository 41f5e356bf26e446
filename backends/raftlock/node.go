package raftlock

import (
	"cmp"
	"context"
	"errors"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/engine"
	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
	"github.com/go-dlm/dlm/backends/raftlock/internal/peer"
	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
)

// Node is one member of a cluster. It is safe for concurrent use.
type Node struct {
	cfg       Config
	self      endpoint
	libLog    *engine.LibraryLogger
	store     *storage.Store
	port      *peer.Port
	fsm       *fsm
	memberTTL *storage.MemberTTLRecord
	origin    Backup // Config.Restore as this node proposes it for a new cluster
	raft      *engine.Raft

	ctx      context.Context // ends when the node halts
	cancel   context.CancelCauseFunc
	done     chan struct{}
	closeErr error // set before done is closed

	leaderChange *watched[struct{}]
	uplink       *watched[*link.Client] // to the leader
	session      *watched[*link.Server] // not nil while this node leads
	joinErr      *watched[error]        // why the node is not yet a voter
	controlTurn  chan struct{}          // serializes membership changes and transfers

	instance  string // tells this run from that of a copy with the same ID
	startedAt time.Time
	isCopy    atomic.Bool
	book      *addressBook
	refusal   *watched[*refusal] // nil while the node may grant locks
	claims    claims
	history   peerHistory

	readLink atomic.Pointer[link.Client] // to the leader

	certificateErr atomic.Pointer[certificateError] // of the latest dial that had one

	clusterMu sync.Mutex
	cluster   storage.Cluster
}

// Start opens the data directory and starts a node. It does not wait for a
// leader; [Node.WaitReady] does.
func Start(cfg Config) (n *Node, err error) {
	defer func() {
		if err != nil && cfg.Listener != nil {
			cfg.Listener.Close()
		}
	}()
	if err := cfg.prepare(); err != nil {
		return nil, err
	}
	store, err := storage.Open(cfg.Dir, engine.NewLibraryLogger(cfg.Logger))
	if err != nil {
		return nil, storageError(cfg.Dir, err)
	}
	return startOn(cfg, store, engine.DefaultCompaction)
}

// startOn starts a node with a prepared configuration. The node owns the store.
func startOn(cfg Config, store *storage.Store, policy engine.Compaction) (*Node, error) {
	ctx, cancel := context.WithCancelCause(context.Background())
	n := &Node{
		cfg: cfg, self: endpoint{ID: store.Identity.Node, Name: cfg.Name, Addr: cfg.Advertise},
		libLog: engine.NewLibraryLogger(cfg.Logger), store: store, cluster: store.Identity.Cluster,
		ctx: ctx, cancel: cancel, done: make(chan struct{}),
		leaderChange: newWatched[struct{}](ctx), joinErr: newWatched[error](ctx),
		uplink: newWatched[*link.Client](ctx), session: newWatched[*link.Server](ctx),
		controlTurn: make(chan struct{}, 1),
		instance:    storage.NewID(), startedAt: time.Now(), book: newAddressBook(), refusal: newWatched[*refusal](ctx),
		claims: claims{seen: make(map[string]claim)},
	}
	n.fsm = newFSM(ctx, n.haltOnStorage)
	n.fsm.holds = newHoldRecorder(&cfg, n.self.ID)
	n.memberTTL = storage.OpenMemberTTL(store.Log)
	n.raft = engine.New(ctx, engine.Config{
		Self: n.self, Timing: cfg.timing(), Compaction: policy,
		Log: store.Log, Snapshots: store.Snapshots, State: n.fsm, Peers: enginePeers{n},
		LeaderChanged: func() { n.leaderChange.store(struct{}{}) }, Halt: n.haltOnStorage,
		Logger: cfg.Logger, LibraryLogger: n.libLog,
	})
	n.port = peer.NewPort(peer.Config{
		ID: n.self.ID, Listener: cfg.Listener, Dial: cfg.Dial, TLS: cfg.TLS.config, Timeout: cfg.probeTimeout(),
		Route: n.route, Misdirected: n.noteClaim,
		Refused: func(err error) { n.libLog.Error("refused a peer connection", "error", err) },
	})
	if err := n.raft.Start(); err != nil {
		n.haltOnStorage(err)
		return nil, errors.Join(n.Err(), store.Close())
	}
	if err := cfg.checkClusterSize(len(n.members())); err != nil {
		n.halt(err)
	}
	if err := n.prepareRestore(); err != nil {
		n.halt(err)
	}
	if err := n.history.load(store.Log); err != nil {
		n.haltOnStorage(err)
	}
	n.refusal.store(n.initialRefusal())
	go n.run()
	if err := n.Err(); err != nil {
		<-n.done
		return nil, err
	}
	return n, nil
}

// run operates the node until it halts, then frees its resources.
func (n *Node) run() {
	n.port.Start()
	var tasks sync.WaitGroup
	for _, task := range []func(){n.raft.Run, n.maintainMembership, n.maintainUplink, n.leadWhenElected, n.trackMemberTTL} {
		tasks.Go(task)
	}
	tasks.Go(n.watchPeers)
	tasks.Go(n.surveyWithoutLeader)
	tasks.Go(n.closeUntrusted)
	tasks.Wait()
	n.port.Close()
	n.port.Wait()
	// Raft stops last: a future that is pending at its shutdown may never resolve.
	n.closeErr = errors.Join(n.raft.Shutdown().Error(), n.store.Close())
	if err := n.Err(); err != nil {
		n.cfg.Logger.Error("node stopped", "error", err)
	}
	close(n.done)
}

// halt stops the node. Once it returns, the node sends and applies nothing.
func (n *Node) halt(cause error) {
	n.cancel(cause)
	n.port.Close()
}

func (n *Node) haltOnStorage(err error) { n.halt(storageError(n.cfg.Dir, err)) }

// Close stops the node. A leader first tries to transfer its leadership. The
// node stays a member, and locks stay held. Close the node's managers first.
func (n *Node) Close() error {
	if n.ctx.Err() == nil && n.raft.State() == raft.Leader && len(n.members()) > 1 {
		ctx, cancel := context.WithTimeout(n.ctx, n.cfg.stallTimeout())
		defer cancel()
		if _, err := n.control(ctx, n.self, controlRequest{Action: actionTransfer}); err != nil {
			n.cfg.Logger.Warn("stopping without a leadership transfer", "error", err)
		}
	}
	n.halt(errStopped)
	<-n.done
	return n.closeErr
}

// Done is closed when the node has stopped, after Close or a fatal error.
func (n *Node) Done() <-chan struct{} { return n.done }

// Err returns the fatal error that stopped the node, or nil.
func (n *Node) Err() error {
	if err := context.Cause(n.ctx); !errors.Is(err, errStopped) {
		return err
	}
	return nil
}

// ID returns the node's ID, which lasts as long as its data directory.
func (n *Node) ID() string { return n.self.ID }

// Addr returns the advertised peer address, or "" if the node has no peer port.
func (n *Node) Addr() string { return n.self.Addr }

// MaxTTL returns [Config.MaxTTL], or its default.
func (n *Node) MaxTTL() time.Duration { return n.cfg.MaxTTL }

// interrupted returns an error if ctx has ended or the node has halted.
func (n *Node) interrupted(ctx context.Context) error { return cmp.Or(ctx.Err(), context.Cause(n.ctx)) }
