package storage

import (
	"errors"
	"path/filepath"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

// Inspect finds the damage that [Open] would refuse, and changes nothing. It returns
// the identity and the number of members, which is 0 while a node runs in the directory.
func Inspect(dir string) (id Identity, members int, err error) {
	if id, err = ReadIdentity(dir); err != nil {
		if !hasLog(dir) && errors.Is(err, wire.ErrDamaged) { // as in openIdentity
			err = nil
		}
		return id, 0, err
	}
	s, _, err := OpenReadOnly(dir)
	if errors.Is(err, ErrInUse) || err != nil && id.Node == "" { // Open repeats an unfinished first start
		return id, 0, nil
	}
	if err != nil {
		return id, 0, err
	}
	defer s.Close()
	s.Snapshots = &snapshotStore{dir: filepath.Join(dir, snapshotsName)}
	snapshot, logged, err := s.Memberships()
	conf := snapshot.Configuration
	if len(logged) > 0 {
		conf = logged[len(logged)-1]
	}
	if err == nil && id.Cluster.ID == "" && len(conf.Servers) > 0 {
		err = damagedf("there is a log, but %s is missing or names no cluster", identityName)
	}
	return id, len(conf.Servers), err
}

// Memberships returns the latest snapshot, or zero, and the memberships that the log has
// after it, oldest first. The log must not be compacted meanwhile.
func (s *Store) Memberships() (snapshot raft.SnapshotMeta, logged []raft.Configuration, err error) {
	list, listErr := s.Snapshots.List()
	first, firstErr := s.Log.FirstIndex()
	last, lastErr := s.Log.LastIndex()
	if err := errors.Join(listErr, firstErr, lastErr); err != nil {
		return snapshot, nil, err
	}
	if len(list) > 0 {
		snapshot = *list[0]
	}
	for i := max(first, snapshot.Index+1); i <= last; i++ {
		var entry raft.Log
		if err := s.Log.GetLog(i, &entry); err != nil {
			return snapshot, nil, err
		}
		if entry.Type == raft.LogConfiguration {
			logged = append(logged, raft.DecodeConfiguration(entry.Data))
		}
	}
	return snapshot, logged, nil
}
