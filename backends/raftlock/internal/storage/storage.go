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

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
	"github.com/hashicorp/raft-wal/metadb"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

const (
	identityName  = "node.db"
	logName       = "log"
	walMetaName   = logName + "/" + metadb.FileName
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
	defer recoverDamage(&err, logName)
	defer debug.SetPanicOnFault(debug.SetPanicOnFault(true)) // bbolt maps its files, even truncated ones
	if err := os.MkdirAll(filepath.Join(dir, logName), 0o700); err != nil {
		return err
	}
	file, err := openIdentity(dir)
	if err != nil {
		return err
	}
	s.closers, s.SaveIdentity = append(s.closers, file), file.save
	if s.Identity, err = ReadIdentity(dir); err != nil {
		return err
	}
	if s.Identity.Node != "" {
		if err := requireFiles(dir, watermarkName, walMetaName); err != nil {
			return err
		}
	}
	snapshots, err := openSnapshots(dir, logger)
	if err != nil {
		return err
	}
	s.Snapshots = snapshots
	if err := s.openLog(dir, snapshots, logger); err != nil {
		return err
	}
	if s.Identity.Node == "" {
		return s.createIdentity(dir)
	}
	return s.undoBootstrap(snapshots.latestIndex())
}

// undoBootstrap lets a node create its cluster again if it stopped between storing
// the first term and the first entry. Every election has a later term.
func (s *Store) undoBootstrap(snapshotIndex uint64) error {
	last, lastErr := s.Log.LastIndex()
	term, termErr := s.Log.GetUint64([]byte(termKey))
	if err := errors.Join(lastErr, termErr); err != nil || term != 1 || max(last, snapshotIndex) > 0 {
		return err
	}
	return s.Log.SetUint64([]byte(termKey), 0)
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

// recoverDamage turns a panic into an error that names the file. bbolt and the
// decoder of raft-wal panic on some damaged input.
func recoverDamage(err *error, name string) {
	if r := recover(); r != nil {
		*err = damagedf("%s: %v", name, r)
	}
}
