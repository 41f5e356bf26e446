// Package engine runs hashicorp/raft, and holds every workaround for it. The
// workarounds keep a cluster available when disks or networks are slow, add rules
// for delayed and repeated requests, and compact and repair the log.
//
// The package knows nothing of locks, or of how a cluster forms. It reaches other
// nodes through [Peers], and the replicated state through [StateMachine].
package engine

import (
	"context"
	"errors"
	"log/slog"
	"math"
	"net"
	"sync"
	"sync/atomic"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// CachedEntries is how many recent log entries stay in memory.
const CachedEntries = 128

// Peers reaches the other nodes of the cluster.
type Peers interface {
	// Dial opens a connection, which the other node passes to [Raft.Accept].
	Dial(ctx context.Context, to Endpoint) (net.Conn, error)
	// Probe returns the result of [Raft.Health] on another node. It must not wait
	// for that node's disk, and must give up after [Timing.ProbeTimeout].
	Probe(ctx context.Context, node Endpoint) (Health, error)
}

// StateMachine is the replicated state.
type StateMachine interface {
	raft.FSM
	// Applied returns the index of the last entry that the state includes.
	Applied() uint64
	// Copy returns the current state in the format of a snapshot, and its index.
	Copy() (data []byte, index uint64)
}

// Config configures a [Raft]. All fields are required.
type Config struct {
	Self       Endpoint
	Timing     Timing
	Compaction Compaction

	Log       storage.Log
	Snapshots raft.SnapshotStore
	State     StateMachine
	Peers     Peers

	// LeaderChanged is called when [Raft.KnownLeader] or [Raft.ForwardingTarget]
	// may have a new result. It must not block.
	LeaderChanged func()
	// Halt is called when the log fails; [storage.FailStop] says what it must do.
	Halt func(error)

	Logger        *slog.Logger
	LibraryLogger *LibraryLogger
}

// Raft is a node of the library, with the workarounds in place. It is safe for
// concurrent use. Entries are committed through [Raft.Lead].
type Raft struct {
	*raft.Raft // nil until started is closed, and constant afterwards

	// These fields are constant after New.
	cfg       Config
	ctx       context.Context // ends when the node halts
	disk      *timedLog       // every write of the library passes through it
	growth    *logGrowth      // sees every applied entry and every snapshot
	snapshots *repairingSnapshots
	stream    *streamLayer

	// transport is set before the library starts, and constant afterwards.
	transport transport
	// started is closed once Raft is set. The library's goroutines call this package
	// before its constructor returns, so such calls check started before they use Raft.
	started chan struct{}

	// stalled is true from when the watchdog gives up on a commit until that commit
	// returns. Meanwhile the node sends no entries or heartbeats, and names no leader.
	stalled atomic.Bool
	// heard is the sender of the last heartbeat that the library was too busy to
	// take, or nil. It counts only while recentLeader returns it.
	heard atomic.Pointer[heardLeader]
	// suspension is not nil while replication to one address is suspended.
	suspension atomic.Pointer[suspension]

	election election   // the current campaign, if there is one
	contacts contacts   // when each peer last responded
	reloadMu sync.Mutex // held from reading the library's settings until writing them back
}

// New returns a node that has not started. It halts when ctx ends.
func New(ctx context.Context, cfg Config) *Raft {
	r := &Raft{
		cfg:     cfg,
		ctx:     ctx,
		disk:    &timedLog{Log: cfg.Log, slowWrite: cfg.Timing.slowWrite()},
		growth:  newLogGrowth(cfg.Compaction),
		started: make(chan struct{}),
	}
	r.snapshots = &repairingSnapshots{SnapshotStore: cfg.Snapshots, raft: r}
	r.stream = newStreamLayer(r)
	return r
}

// Start loads the stored state and starts the library. It is separate from [New]
// because [Peers] may need the Raft as soon as the library runs. After a
// successful Start, the caller must call [Raft.Run], and then Shutdown.
func (r *Raft) Start() error {
	log := storage.FailStop(repairingLog{r.disk, r}, r.cfg.Halt)
	cache, err := raft.NewLogCache(CachedEntries, log)
	if err != nil {
		return err
	}
	r.transport = newTransport(r)
	state := meteredState{r.cfg.State, r.growth}
	r.Raft, err = raft.NewRaft(r.libraryConfig(), state, cache, log, r.snapshots, r.transport)
	if err != nil {
		return errors.Join(err, r.transport.Close())
	}
	close(r.started)

	// An observer's channel drops events when it is full. Its filter runs
	// synchronously and sees them all, so the filter does the work.
	r.RegisterObserver(raft.NewObserver(nil, false, func(o *raft.Observation) bool {
		if _, ok := o.Data.(raft.LeaderObservation); ok {
			r.cfg.LeaderChanged()
		}
		return false
	}))
	return nil
}

func (r *Raft) libraryConfig() *raft.Config {
	heartbeat := r.cfg.Timing.Heartbeat
	conf := raft.DefaultConfig()
	conf.LocalID = r.cfg.Self.RaftID()
	conf.HeartbeatTimeout = heartbeat
	conf.ElectionTimeout = heartbeat
	conf.LeaderLeaseTimeout = heartbeat // no grant or read relies on it
	conf.CommitTimeout = heartbeat / 10
	conf.MaxAppendEntries = maxAppendEntries
	conf.SnapshotThreshold = math.MaxUint64 // logGrowth counts bytes instead of entries
	conf.TrailingLogs = r.cfg.Compaction.TrailingEntries
	conf.ShutdownOnRemove = false
	conf.NoLegacyTelemetry = true
	conf.Logger = r.cfg.LibraryLogger
	return conf
}

// Run handles the requests of other nodes and compacts the log, until the node halts.
func (r *Raft) Run() {
	var tasks sync.WaitGroup
	tasks.Go(r.filterInbound)
	tasks.Go(r.compactLog)
	tasks.Wait()
}

func (r *Raft) hasStarted() bool {
	select {
	case <-r.started:
		return true
	default:
		return false
	}
}

// reload changes settings of the running library.
func (r *Raft) reload(change func(*raft.ReloadableConfig)) {
	r.reloadMu.Lock()
	defer r.reloadMu.Unlock()
	conf := r.ReloadableConfig()
	change(&conf)
	if err := r.ReloadConfig(conf); err != nil {
		r.cfg.Logger.Error("cannot change the Raft settings", "error", err)
	}
}

// sleep pauses for d, and reports whether ctx is still alive.
func sleep(ctx context.Context, d time.Duration) bool {
	_ = task.Sleep(ctx, d) // it fails only when ctx ends
	return ctx.Err() == nil
}
