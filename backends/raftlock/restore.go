package raftlock

import (
	"context"
	"errors"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/formation"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/backends/raftlock/internal/storage"
	"github.com/go-dlm/dlm/driver"
)

func (b Backup) validate() error {
	op := state.Op{Kind: state.Restore, Token: b.TokenFloor, Request: driver.Request{TTL: b.GrantDelay}}
	return op.Validate()
}

func (b Backup) op(kind state.Kind) state.Op {
	floor := max(b.TokenFloor, min(time.Now().UnixMicro(), state.MaxTokenFloor))
	return state.Op{Kind: kind, Token: floor, Request: driver.Request{TTL: b.GrantDelay}}
}

// CheckClock returns the error with which a restore on this host would refuse the
// backup, because the wall clock does not cover the tokens issued after it.
func (b Backup) CheckClock() error {
	if problem := b.clockProblem(); problem != "" {
		return fmt.Errorf("%w: the backup %s", driver.ErrInvalid, problem)
	}
	return nil
}

func (b Backup) clockProblem() string {
	s, now := b.Source, time.Now()
	var cause string
	switch {
	case b.TokenFloor > s.LastToken:
		return ""
	case now.Before(s.Taken):
		cause = "this host's clock is behind the time of the backup, " + s.Taken.UTC().Format(time.RFC3339)
	case s.LastToken > now.UnixMicro() || !s.Taken.IsZero() && s.LastToken > s.Taken.UnixMicro():
		cause = "its token counter is ahead of the clock"
	default:
		return ""
	}
	return fmt.Sprintf("needs an explicit token floor above %d: %s, so tokens issued after it would repeat; "+
		"set the floor above the highest token that any resource has seen", s.LastToken, cause)
}

// resolve returns the floor and the delay to apply now. maxTTL is 0 unless it is
// set on the restoring node.
func (b Backup) resolve(maxTTL time.Duration) Backup {
	s := b.Source
	if s.LongestLease != 0 && b.GrantDelay == s.LongestLease {
		b.GrantDelay = max(b.GrantDelay, maxTTL)
	}
	b.TokenFloor = max(b.TokenFloor, s.LastToken)
	if !s.Taken.IsZero() {
		// The floor rises with the clock even if it is ahead of it. A second restore
		// with the same floor so stays above the tokens of the first.
		elapsed := max(time.Now().UnixMicro()-s.Taken.UnixMicro(), 0)
		b.TokenFloor = min(max(b.TokenFloor, s.Taken.UnixMicro())+elapsed, state.MaxTokenFloor)
	}
	return b
}

// proposedOrigin returns Config.Restore as the node proposes it for a new cluster.
func (n *Node) proposedOrigin() (formation.Origin, error) {
	b := *n.cfg.Restore
	if n.cluster.ID != "" {
		return formation.Origin{}, b.checkApplied(n.cluster)
	}
	if problem := b.clockProblem(); problem != "" {
		return formation.Origin{}, &ConfigError{Field: "Restore", Problem: problem}
	}
	n.warnOfRaisedTTL(b)
	b = b.resolve(n.cfg.explicitMaxTTL)
	return formation.Origin{TokenFloor: b.TokenFloor, GrantDelay: b.GrantDelay}, nil
}

// checkApplied refuses an existing cluster that was not created from the backup.
// Ignoring the backup would grant keys whose old holders are still working.
func (b Backup) checkApplied(c storage.Cluster) error {
	// Older releases keep the floor as it is. This one raises it to the clock.
	covered := c.TokenFloor == b.TokenFloor || c.TokenFloor >= max(b.TokenFloor, b.Source.Taken.UnixMicro())
	// The file that a cluster was restored from may be where its own backups go.
	own := isRestored(c) && b.Source.cluster == state.ClusterDigest(c.ID)
	if c.ID == "" || own || covered && c.GrantDelay >= b.GrantDelay {
		return nil
	}
	if b.Source.LastToken == 0 { // no backup was read
		return &ConfigError{Field: "Restore", Problem: "cannot be applied: cluster " + c.ID + " was created without this token floor " +
			"or grant delay; they apply only to a new cluster, so remove them, or start all nodes on empty directories"}
	}
	return &ConfigError{Field: "Restore", Problem: "cannot be applied: cluster " + c.ID + " was created without this backup; " +
		"start all nodes on empty directories, or start without the backup and restore into the running cluster"}
}

func isRestored(c storage.Cluster) bool { return c.TokenFloor != 0 || c.GrantDelay != 0 }

// WasRestored reports whether a data directory belongs to a cluster that was
// created with [Config.Restore]. Its node no longer needs the backup.
func WasRestored(dir string) (bool, error) {
	identity, err := storage.ReadIdentity(dir)
	if err != nil {
		return false, storageError(dir, err)
	}
	return isRestored(identity.Cluster), nil
}

func (n *Node) logRestore(delay time.Duration) {
	n.cfg.Logger.Info("backup restored", "grant_delay", delay)
}

// warnOfRaisedTTL doubts a delay that comes from the backup, not from the operator.
func (n *Node) warnOfRaisedTTL(b Backup) {
	delay := b.resolve(n.cfg.explicitMaxTTL).GrantDelay
	if b.Source.LongestLease != 0 && b.GrantDelay == b.Source.LongestLease && delay < n.cfg.MaxTTL {
		n.cfg.Logger.Warn("the backup's grant delay is below this node's maximum TTL; if max-ttl was raised after the backup, "+
			"keep clients away and run `dlm cluster restore` with the higher max-ttl as --grant-delay",
			"grant_delay", delay, "max_ttl", n.cfg.MaxTTL)
	}
}

// Restore applies a backup to a running cluster, whose own grants stay valid.
// The old cluster must be stopped for good, and clients kept from the new one
// until Restore returns. [Config.Restore] leaves no such window. Restore never
// shortens a pause; [Node.ShortenPause] does.
func (n *Node) Restore(ctx context.Context, b Backup) error {
	_, err := n.ApplyBackup(ctx, b)
	return err
}

// Restored is the effect of a restore.
type Restored struct {
	// TokenFloor is a value that all new tokens exceed.
	TokenFloor int64
	// GrantDelay is the delay that the restore asked for. GrantsPaused is the pause
	// in force, which is longer if an earlier restore set a longer one.
	GrantDelay, GrantsPaused time.Duration
}

// ApplyBackup is [Node.Restore], and reports the effect.
func (n *Node) ApplyBackup(ctx context.Context, b Backup) (Restored, error) {
	if err := errors.Join(b.validate(), b.CheckClock()); err != nil {
		return Restored{}, err
	}
	op := b.resolve(n.cfg.explicitMaxTTL).op(state.Restore)
	paused, err := n.changePause(ctx, op)
	if err != nil {
		return Restored{}, err
	}
	n.logRestore(op.TTL)
	n.warnOfRaisedTTL(b)
	return Restored{TokenFloor: op.Token, GrantDelay: op.TTL, GrantsPaused: max(paused, op.TTL)}, nil
}

// ShortenPause makes the pause after a restore end within the remaining time, and
// returns what remained of it before. The caller asserts that no lease of the old
// cluster lasts longer. All members must be running and support the call.
func (n *Node) ShortenPause(ctx context.Context, remaining time.Duration) (before time.Duration, err error) {
	op := state.Op{Kind: state.ShortenPause, Request: driver.Request{TTL: remaining}}
	if err := op.Validate(); err != nil {
		return 0, err
	}
	if err := n.catchUp(ctx); err != nil {
		return 0, err
	}
	if before = n.fsm.stats().Paused; before <= remaining {
		return before, nil
	}
	if err := n.requireEntryVersion(ctx, op.Kind.Version()); err != nil {
		return 0, fmt.Errorf("raftlock: cannot shorten the pause: %w", err)
	}
	if _, err := n.changePause(ctx, op); err != nil {
		return 0, err
	}
	n.cfg.Logger.Warn("pause shortened", "from", before, "to", remaining)
	return before, nil
}

// changePause commits a step that may be repeated, and returns the pause after it.
func (n *Node) changePause(ctx context.Context, op state.Op) (time.Duration, error) {
	if err := n.apply(ctx, op).Err; err != nil {
		return 0, err
	}
	if err := n.catchUp(ctx); err != nil {
		// Not %w: the cause would claim that nothing was applied.
		return 0, fmt.Errorf("raftlock: the change was applied, but the pause cannot be read: %v", err)
	}
	return n.fsm.stats().Paused, nil
}

// requireEntryVersion refuses a log entry that would stop a member.
func (n *Node) requireEntryVersion(ctx context.Context, version uint8) error {
	for _, m := range n.probeAll(ctx, n.members()) {
		switch {
		case m.err != nil:
			return fmt.Errorf("%w: the release of member %s is unknown; start or remove it: %v", driver.ErrNotApplied, m.Name, m.err)
		case m.info.EntryVersion < version:
			return fmt.Errorf("%w: member %s runs an older release; upgrade it", driver.ErrNotApplied, m.Name)
		}
	}
	return nil
}
