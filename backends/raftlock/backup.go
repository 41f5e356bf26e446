package raftlock

import (
	"bufio"
	"context"
	"errors"
	"fmt"
	"io"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
	"github.com/go-dlm/dlm/driver"
)

// Backup holds what a new cluster needs to replace a lost one. It has no grants,
// because their keys may have had other holders since the snapshot.
type Backup struct {
	// TokenFloor is a value that all new tokens exceed. They also exceed the Unix
	// time in microseconds, which covers the tokens issued after the snapshot if
	// the wall clock is right. Raise the floor if it is not.
	TokenFloor int64
	// GrantDelay is how long nothing new is granted, so that the leases of the old
	// cluster run out. Lower it only if none of them can last that long.
	GrantDelay time.Duration
}

func (b Backup) validate() error {
	op := state.Op{Kind: state.Restore, Token: b.TokenFloor, Request: driver.Request{TTL: b.GrantDelay}}
	return op.Validate()
}

func (b Backup) op(kind state.Kind) state.Op {
	floor := max(b.TokenFloor, min(time.Now().UnixMicro(), state.MaxTokenFloor))
	return state.Op{Kind: kind, Token: floor, Request: driver.Request{TTL: b.GrantDelay}}
}

// checkApplied refuses an existing cluster that was not created from the backup.
// Ignoring the backup would grant keys whose old holders are still working.
func (b Backup) checkApplied(c storage.Cluster) error {
	if c.ID == "" || c.TokenFloor >= b.TokenFloor && c.GrantDelay >= b.GrantDelay {
		return nil
	}
	return &ConfigError{Field: "Restore", Problem: "cannot be applied: cluster " + c.ID + " was created without this backup; " +
		"start all nodes on empty directories, or start without the backup and restore into the running cluster"}
}

func (n *Node) logRestore(delay time.Duration) {
	n.cfg.Logger.Info("backup restored", "grant_delay", delay)
	if delay < n.cfg.MaxTTL {
		n.cfg.Logger.Warn("the grant delay is below the maximum TTL; if the old cluster granted longer leases, restore again with a longer delay",
			"grant_delay", delay, "max_ttl", n.cfg.MaxTTL)
	}
}

// Snapshot writes the state of the cluster, with all that was acknowledged
// before the call. [ReadBackup] reads it.
func (n *Node) Snapshot(ctx context.Context, w io.Writer) error {
	if err := n.catchUp(ctx); err != nil {
		return err
	}
	_, err := w.Write(n.fsm.copyState().Encode())
	return err
}

// ReadBackup verifies the output of [Node.Snapshot]. The GrantDelay of the
// result is the highest MaxTTL that the cluster had up to the snapshot.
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
	return Backup{TokenFloor: s.LastToken(), GrantDelay: s.LongestLease()}, nil
}

// Restore applies a backup to a running cluster, whose own grants stay valid.
// The old cluster must be stopped for good, and clients kept from the new one
// until Restore returns. [Config.Restore] leaves no such window.
func (n *Node) Restore(ctx context.Context, b Backup) error {
	if err := b.validate(); err != nil {
		return err
	}
	if err := n.apply(ctx, b.op(state.Restore)).Err; err != nil {
		return err
	}
	n.logRestore(b.GrantDelay)
	_ = n.Ready(ctx) // only so that the next Status of this node shows the pause
	return nil
}
