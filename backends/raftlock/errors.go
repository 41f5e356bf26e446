package raftlock

import (
	"errors"
	"fmt"

	"github.com/go-dlm/dlm/backends/raftlock/internal/formation"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
	"github.com/go-dlm/dlm/driver"
)

var (
	// ErrNoLeader reports that the node cannot reach a leader. It comes inside a
	// [*driver.UnreachableError].
	ErrNoLeader = formation.ErrNoLeader

	// ErrSplitCluster reports that the node grants nothing, because another cluster
	// may grant the same keys. Its message says what to do. A refused call also
	// matches [driver.ErrNotApplied].
	ErrSplitCluster = formation.ErrSplitCluster

	// ErrCapacity refuses a request that would exceed [Config.MaxLocks] or
	// [Config.MaxWaiters]. It matches [driver.ErrNotApplied].
	ErrCapacity = state.ErrCapacity

	// ErrRestoring refuses a request during [Backup.GrantDelay], or another pause for
	// the leases of an earlier cluster. It matches [driver.ErrNotApplied].
	ErrRestoring = state.ErrRestoring

	// ErrStorage reports that the data directory is unusable: full, damaged, in
	// use, or written by a newer version.
	ErrStorage = errors.New("raftlock: storage failure")

	errStopped   = errors.New("raftlock: the node has stopped")
	errNotLeader = errors.New("raftlock: the node is not the leader")
)

// endPauseAdvice ends the messages about a pause.
const endPauseAdvice = "if no holder of an earlier cluster can still be working, `dlm cluster shorten-pause 0s` ends the pause"

// ConfigError describes one wrong field of a [Config]. It matches
// [driver.ErrInvalid].
type ConfigError struct{ Field, Problem string }

func (e *ConfigError) Error() string {
	return fmt.Sprintf("%v: Config.%s %s", driver.ErrInvalid, e.Field, e.Problem)
}

// Unwrap returns [driver.ErrInvalid].
func (e *ConfigError) Unwrap() error { return driver.ErrInvalid }

func storageError(dir string, err error) error {
	advice := ""
	if errors.Is(err, wire.ErrDamaged) {
		advice = "; if a majority of the cluster is intact, restart this node on an empty directory, otherwise restore a backup"
	}
	return fmt.Errorf("%w: data directory %q: %w%s", ErrStorage, dir, err, advice)
}
