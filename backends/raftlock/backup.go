package raftlock

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
	"github.com/go-dlm/dlm/driver"
)

// Backup holds what a new cluster needs to replace a lost one. It has no grants,
// because their keys may have had other holders since the snapshot.
type Backup struct {
	// TokenFloor is a value that all new tokens exceed. They also exceed the Unix
	// time in microseconds, which covers the tokens issued after the snapshot if
	// the wall clock is right. If the clock is seen not to cover them, a restore
	// is refused until the floor is raised above Source.LastToken.
	TokenFloor int64
	// GrantDelay is how long nothing new is granted, so that the leases of the old
	// cluster run out. Lower it only if none of them can last that long.
	GrantDelay time.Duration
	// Source is set by [ReadBackup].
	Source BackupSource `json:"-"`
}

// BackupSource describes the snapshot that a [Backup] was read from.
type BackupSource struct {
	// LastToken is the token counter.
	LastToken int64
	// LongestLease is how long a lease can outlive the old cluster, unless its
	// MaxTTL was raised after the snapshot. So while GrantDelay equals it, a node
	// that sets a higher [Config.MaxTTL] pauses for that instead.
	LongestLease time.Duration
	// Taken is the time of the snapshot. It is zero for those of older releases.
	Taken time.Time
	// Stale says that the cluster may have acknowledged changes that the snapshot
	// lacks. A restore treats them like changes after the snapshot.
	Stale bool

	cluster uint64 // a state.ClusterDigest
}

// ReadBackup verifies the output of [Node.Snapshot], [Node.StaleSnapshot] or
// [SnapshotDir].
func ReadBackup(r io.Reader) (Backup, error) {
	buffered := bufio.NewReader(r)
	data, err := buffered.Peek(len(state.SnapshotMagic))
	if string(data) == state.SnapshotMagic { // anything else is refused unread
		data, err = io.ReadAll(buffered)
	}
	if err != nil && !errors.Is(err, io.EOF) {
		return Backup{}, fmt.Errorf("raftlock: read the snapshot: %w", err)
	}
	s, err := state.DecodeSnapshot(data)
	if err != nil {
		return Backup{}, fmt.Errorf("%w: %w", driver.ErrInvalid, err)
	}
	label := s.Label()
	return Backup{TokenFloor: s.LastToken(), GrantDelay: s.LongestLease(), Source: BackupSource{
		LastToken: s.LastToken(), LongestLease: s.LongestLease(), Taken: label.Taken, Stale: label.Stale, cluster: label.Cluster,
	}}, nil
}

// Snapshot writes the state of the cluster, with all that was acknowledged
// before the call. It needs a leader. [ReadBackup] reads it.
func (n *Node) Snapshot(ctx context.Context, w io.Writer) error {
	ttl := n.refreshMemberTTL(ctx)
	if err := n.catchUp(ctx); err != nil {
		return err
	}
	return writeBackup(w, n.fsm.copyState(), n.currentCluster(), ttl, false)
}

// StaleSnapshot is [Node.Snapshot] for a node without a leader. It writes what
// this node has, marked as [BackupSource.Stale].
func (n *Node) StaleSnapshot(ctx context.Context, w io.Writer) error {
	ttl := n.refreshMemberTTL(ctx)
	if err := n.interrupted(ctx); err != nil {
		return err
	}
	// Without a leader, a restarted node has applied nothing after its snapshot.
	s, err := replay(n.store.Log, func() (*state.Machine, error) { return n.fsm.copyState().Machine() })
	if err != nil {
		return fmt.Errorf("raftlock: node %s has no backup: %w", n.self.Name, err)
	}
	return writeBackup(w, s, n.currentCluster(), ttl, true)
}

// SnapshotDir is [Node.StaleSnapshot] for the data directory of a stopped node. It
// changes nothing there.
func SnapshotDir(dir string, w io.Writer) error {
	store, snapshot, err := storage.OpenReadOnly(dir)
	if errors.Is(err, storage.ErrInUse) {
		err = fmt.Errorf("%w; take the snapshot through that node, or stop it", err)
	}
	if err != nil {
		return fmt.Errorf("%w: data directory %q: %w", ErrStorage, dir, err)
	}
	defer store.Close()
	s, err := replay(store.Log, func() (*state.Machine, error) {
		if snapshot == nil {
			return state.New(), nil
		}
		return state.Load(snapshot)
	})
	if err != nil {
		return fmt.Errorf("%w: data directory %q: %w", ErrStorage, dir, err)
	}
	return writeBackup(w, s, store.Identity.Cluster, storage.OpenMemberTTL(store.Log).Load(), true)
}

// replay applies the rest of a log to the state that load returns. That includes
// entries that are not known to be committed: the others may have committed them.
func replay(log raft.LogStore, load func() (*state.Machine, error)) (*state.Snapshot, error) {
	first, firstErr := log.FirstIndex() // before the state, which then covers the earlier entries
	last, lastErr := log.LastIndex()
	m, err := load()
	if err := errors.Join(firstErr, lastErr, err); err != nil {
		return nil, err
	}
	for i := max(first, m.Stats().Index+1); i <= last; i++ {
		if err := replayEntry(log, i, m); err != nil {
			return nil, fmt.Errorf("at index %d: %w", i, err)
		}
	}
	s := m.Snapshot()
	if s.LastToken() == 0 {
		return nil, errors.New("it has never received the state of a cluster")
	}
	return s, nil
}

func replayEntry(log raft.LogStore, index uint64, m *state.Machine) error {
	var l raft.Log
	if err := log.GetLog(index, &l); err != nil || l.Type != raft.LogCommand {
		return err
	}
	entry, err := state.DecodeEntry(l.Data)
	if err == nil {
		m.Apply(l.Index, l.Term, entry)
	}
	return err
}

func writeBackup(w io.Writer, s *state.Snapshot, cluster storage.Cluster, ttl storage.MemberTTL, stale bool) error {
	label := state.Label{Taken: time.Now(), Stale: stale, Cluster: state.ClusterDigest(cluster.ID)}
	_, err := w.Write(s.EncodeBackup(label, ttl.Highest, ttl.Complete))
	return err
}
