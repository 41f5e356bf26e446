// Package storage is a node's data directory: identity, log, votes and
// snapshots. It refuses a directory that has lost acknowledged data.
package storage

import (
	"errors"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"runtime"
	"runtime/debug"
	"slices"
	"strings"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/metadb"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

const (
	identityName  = "node.db"
	logName       = "log"
	watermarkName = "log-end"
)

// Log stores the entries, the term and the vote.
type Log interface {
	raft.LogStore
	raft.StableStore
}

// Store is what a node keeps across restarts.
type Store struct {
	Identity     Identity // as of Open
	SaveIdentity func(Identity) error
	Log          Log
	Snapshots    raft.SnapshotStore

	closers []io.Closer
}

// Open creates or verifies a data directory, and locks it.
func Open(dir string, logger hclog.Logger) (*Store, error) {
	s := new(Store)
	if err := s.open(dir, logger); err != nil {
		return nil, errors.Join(err, s.Close())
	}
	return s, nil
}

func (s *Store) open(dir string, logger hclog.Logger) (err error) {
	defer recoverDamage(&err)
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // bbolt maps its files, even truncated ones
	if err := os.MkdirAll(filepath.Join(dir, logName), 0o700); err != nil {
		return err
	}
	file, err := openIdentity(filepath.Join(dir, identityName))
	if err != nil {
		return err
	}
	s.closers, s.SaveIdentity = append(s.closers, file), file.save
	if s.Identity, err = file.load(); err != nil {
		return err
	}
	if s.Identity.Node != "" {
		if err := requireFiles(dir, watermarkName, filepath.Join(logName, metadb.FileName)); err != nil {
			return err
		}
	}
	snapshotIndex, err := s.openSnapshots(dir, logger)
	if err != nil {
		return err
	}
	if err := s.openLog(dir, snapshotIndex, logger); err != nil || s.Identity.Node != "" {
		return err
	}
	return s.createIdentity(dir)
}

// createIdentity is the last step of creating a directory.
func (s *Store) createIdentity(dir string) error {
	used, err := raft.HasExistingState(s.Log, s.Log, s.Snapshots)
	if err != nil {
		return err
	}
	if used {
		return damagedf("there is a log, but %s is missing or empty", identityName)
	}
	if err := syncDir(dir); err != nil {
		return err
	}
	_ = syncDir(filepath.Dir(dir)) // the parent need not be readable
	s.Identity.Node = NewID()
	return s.SaveIdentity(s.Identity)
}

// openSnapshots verifies the latest snapshot and returns its index, or 0.
func (s *Store) openSnapshots(dir string, logger hclog.Logger) (index uint64, err error) {
	// An older snapshot is no fallback, as the log after it has been compacted.
	if s.Snapshots, err = raft.NewFileSnapshotStoreWithLogger(dir, 1, logger); err != nil {
		return 0, err
	}
	if err := removeUnfinished(filepath.Join(dir, "snapshots")); err != nil {
		return 0, err
	}
	list, err := s.Snapshots.List()
	if err != nil || len(list) == 0 {
		return 0, err
	}
	meta, content, err := s.Snapshots.Open(list[0].ID)
	if err != nil {
		return 0, damagedf("snapshot %q: %v", list[0].ID, err)
	}
	defer content.Close()
	if !strings.HasPrefix(meta.ID, fmt.Sprintf("%d-%d-", meta.Term, meta.Index)) {
		return 0, damagedf("snapshot %q claims term %d and index %d", meta.ID, meta.Term, meta.Index)
	}
	return meta.Index, nil
}

func removeUnfinished(snapshotDir string) error {
	entries, err := os.ReadDir(snapshotDir)
	for _, e := range entries {
		if strings.HasSuffix(e.Name(), ".tmp") {
			err = errors.Join(err, os.RemoveAll(filepath.Join(snapshotDir, e.Name())))
		}
	}
	return err
}

// Close closes the files and unlocks the directory.
func (s *Store) Close() (err error) {
	for _, c := range slices.Backward(s.closers) {
		err = errors.Join(err, c.Close())
	}
	s.closers = nil
	return err
}

func requireFiles(dir string, names ...string) error {
	for _, name := range names {
		info, err := os.Stat(filepath.Join(dir, name))
		if errors.Is(err, os.ErrNotExist) || err == nil && info.Size() == 0 {
			return damagedf("%s is missing or empty", name)
		}
	}
	return nil
}

func syncDir(dir string) error {
	if runtime.GOOS == "windows" {
		return nil
	}
	f, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(f.Sync(), f.Close())
}

func damagedf(format string, args ...any) error {
	return fmt.Errorf("%w: %s", wire.ErrDamaged, fmt.Sprintf(format, args...))
}

// recoverDamage turns a panic into an error. bbolt and the decoder of raft-wal
// panic on some damaged input.
func recoverDamage(err *error) {
	if r := recover(); r != nil {
		*err = damagedf("%v", r)
	}
}
