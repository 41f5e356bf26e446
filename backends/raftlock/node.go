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
	"github.com/go-dlm/dlm/backends/raftlock/internal/formation"
	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
	"github.com/go-dlm/dlm/backends/raftlock/internal/peer"
	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
)

// Node is one member of a cluster. It is safe for concurrent use.
type Node struct {
	// These fields are constant once the node has started.
	cfg    Config   // validated, and with its defaults
	self   endpoint // the ID lasts as long as the data directory; the rest is from cfg
	libLog *engine.LibraryLogger
	store  *storage.Store // open, and so locked, until done is closed
	port   *peer.Port     // closed when the node halts, so that a halted node sends nothing
	raft   *engine.Raft   // shut down after all goroutines that may wait for it
	fsm    *fsm           // has applied a prefix of the committed log

	// ctx ends when the node halts, and never resumes. Its cause is errStopped after
	// Close, and otherwise the fatal error.
	ctx    context.Context
	cancel context.CancelCauseFunc
	// done is closed when all goroutines have ended and the store is closed. closeErr
	// is set before that, and read only afterwards.
	done     chan struct{}
	closeErr error

	// cluster is zero until the node creates or joins one, and then never changes. It
	// is on disk before it is set here. clusterMu guards it.
	clusterMu sync.Mutex
	cluster   storage.Cluster
	// formation decides whether the node may grant. Only consult and advance use it.
	formation sharedFormation
	// refusal is the formation's last verdict, and nil while the node may grant. It
	// changes in the same step as that verdict, and only when its content does.
	refusal *watched[*refusal]
	// joinErr is why the last attempt to become a voter failed, or nil. Only
	// maintainMembership stores it.
	joinErr *watched[error]
	// book has addresses that may be wrong. That is harmless, because each connection
	// names the ID that it expects.
	book *addressBook
	// memberTTL is at least the highest MaxTTL that a member was last seen to have.
	memberTTL *storage.MemberTTLRecord
	// controlTurn has an element while a membership change or a transfer of the
	// leadership runs, so at most one does.
	controlTurn chan struct{}

	// leaderChange is stored after each change of the known leader.
	leaderChange *watched[struct{}]
	// uplink is the last link to a leader, which may be this node. It is nil before
	// the first, and may be broken. Its predecessor was closed before it was opened.
	uplink *watched[*link.Client]
	// readLink is like uplink, but carries only reads. It does not outlast the uplink.
	readLink atomic.Pointer[link.Client]
	// session is not nil exactly while this node serves as the leader. Its state then
	// has all entries of earlier terms.
	session *watched[*link.Server]

	// certificateErr is that of the latest dial that had one, or nil. It only explains errors.
	certificateErr atomic.Pointer[certificateError]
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
		book:        newAddressBook(), refusal: newWatched[*refusal](ctx),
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
	if err := n.open(); err != nil {
		n.halt(err)
		return nil, errors.Join(err, store.Close())
	}
	if err := cfg.checkClusterSize(len(n.members())); err != nil {
		n.halt(err)
	}
	if err := n.recoverShrink(); err != nil {
		n.haltOnStorage(err)
	}
	_ = n.advance(func(m formation.Moment) { n.refusal.store(m.Begin()) })
	go n.run()
	if err := n.Err(); err != nil {
		<-n.done
		return nil, err
	}
	return n, nil
}

// open loads the formation's state, and then starts Raft, which may need it at once.
func (n *Node) open() error {
	origin, err := n.proposedOrigin()
	if err != nil {
		return err
	}
	if n.cluster.ID != "" {
		if err := n.cfg.OnCluster(n.cluster.ID); err != nil {
			return err
		}
	}
	settings := formation.Settings{
		Self:         n.self,
		Instance:     storage.NewID(),
		Peers:        n.cfg.Peers,
		AwaitAdd:     n.cfg.AwaitAdd,
		Restore:      origin,
		PauseIfEmpty: n.cfg.PauseIfEmpty,
		Limits:       n.cfg.limits(),
		Timing:       n.cfg.timing(),
	}
	if err := n.formation.load(settings, n.store.Log); err != nil {
		return storageError(n.cfg.Dir, err)
	}
	if err := n.raft.Start(); err != nil {
		n.haltOnStorage(err)
		return n.Err() // an earlier failure of the log has the better cause
	}
	return nil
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
