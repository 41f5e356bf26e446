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
	conf, err := latestConfiguration(dir, s.Log)
	if err == nil && id.Cluster.ID == "" && len(conf.Servers) > 0 {
		err = damagedf("there is a log, but %s is missing or names no cluster", identityName)
	}
	return id, len(conf.Servers), err
}

func latestConfiguration(dir string, log Log) (raft.Configuration, error) {
	list, listErr := (&snapshotStore{dir: filepath.Join(dir, snapshotsName)}).List()
	first, firstErr := log.FirstIndex()
	last, lastErr := log.LastIndex()
	if err := errors.Join(listErr, firstErr, lastErr); err != nil {
		return raft.Configuration{}, err
	}
	var snapshot raft.SnapshotMeta
	if len(list) > 0 {
		snapshot = *list[0]
	}
	for i := last; i >= max(first, snapshot.Index+1); i-- {
		var entry raft.Log
		if err := log.GetLog(i, &entry); err != nil {
			return raft.Configuration{}, err
		}
		if entry.Type == raft.LogConfiguration {
			return raft.DecodeConfiguration(entry.Data), nil
		}
	}
	return snapshot.Configuration, nil
}
