package storage

import (
	"bytes"
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"math"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/hashicorp/go-hclog"
	"github.com/hashicorp/raft"
)

// The names are those of the Raft library.
const (
	snapshotsName    = "snapshots"
	snapshotMetaName = "meta.json"
	snapshotDataName = "state.bin"
	unfinishedSuffix = ".tmp"
)

// snapshotStore keeps the latest snapshot. An older one is no fallback, as the log
// after it has been compacted. The library's store trusts meta.json, which has no
// checksum. This one verifies that file, and orders snapshots by their names.
type snapshotStore struct {
	dir     string
	files   *raft.FileSnapshotStore
	reaping sync.RWMutex // keeps a listed snapshot from vanishing
}

// openSnapshots verifies the latest snapshot.
func openSnapshots(dir string, logger hclog.Logger) (s *snapshotStore, err error) {
	s = &snapshotStore{dir: filepath.Join(dir, snapshotsName)}
	if s.files, err = raft.NewFileSnapshotStoreWithLogger(dir, math.MaxInt, logger); err != nil {
		return nil, err
	}
	if err := s.removeUnfinished(""); err != nil {
		return nil, err
	}
	list, err := s.List()
	if err != nil || len(list) == 0 {
		return s, err
	}
	_, content, err := s.Open(list[0].ID)
	if err != nil {
		return nil, err
	}
	return s, content.Close()
}

// snapshotName is the name of a finished snapshot's directory.
type snapshotName struct{ term, index, created uint64 }

const snapshotNameFormat = "%d-%d-%d"

func (n snapshotName) String() string {
	return fmt.Sprintf(snapshotNameFormat, n.term, n.index, n.created)
}

// names lists the finished snapshots, the latest first.
func (s *snapshotStore) names() (names []snapshotName, err error) {
	entries, err := os.ReadDir(s.dir)
	if errors.Is(err, os.ErrNotExist) {
		return nil, nil
	}
	for _, e := range entries {
		var n snapshotName
		if _, err := fmt.Sscanf(e.Name(), snapshotNameFormat, &n.term, &n.index, &n.created); err == nil && n.String() == e.Name() {
			names = append(names, n)
		}
	}
	slices.SortFunc(names, func(a, b snapshotName) int {
		return cmp.Or(cmp.Compare(b.term, a.term), cmp.Compare(b.index, a.index), cmp.Compare(b.created, a.created))
	})
	return names, err
}

// latestIndex returns 0 if no snapshot can be listed.
func (s *snapshotStore) latestIndex() uint64 {
	if names, _ := s.names(); len(names) > 0 {
		return names[0].index
	}
	return 0
}

// List returns the latest snapshot, if there is one.
func (s *snapshotStore) List() ([]*raft.SnapshotMeta, error) {
	s.reaping.RLock()
	defer s.reaping.RUnlock()
	names, err := s.names()
	if err != nil || len(names) == 0 {
		return nil, err
	}
	meta, err := s.readMeta(names[0].String())
	if err != nil {
		return nil, err
	}
	return []*raft.SnapshotMeta{meta}, nil
}

func (s *snapshotStore) Open(id string) (*raft.SnapshotMeta, io.ReadCloser, error) {
	meta, err := s.readMeta(id)
	if err != nil {
		return nil, nil, err
	}
	_, content, err := s.files.Open(id)
	if err != nil {
		return nil, nil, damagedf("%s does not match its %s: %v", filepath.Join(snapshotsName, id, snapshotDataName), snapshotMetaName, err)
	}
	return meta, content, nil
}

// readMeta checks the fields of meta.json against each other and the other files.
func (s *snapshotStore) readMeta(id string) (*raft.SnapshotMeta, error) {
	data, err := os.ReadFile(filepath.Join(s.dir, id, snapshotMetaName))
	content, statErr := os.Stat(filepath.Join(s.dir, id, snapshotDataName))
	if err := cmp.Or(err, statErr); errors.Is(err, os.ErrNotExist) {
		return nil, damagedf("%v", err)
	} else if err != nil {
		return nil, err
	}
	var meta struct {
		raft.SnapshotMeta
		CRC []byte
	}
	decoder := json.NewDecoder(bytes.NewReader(data))
	decoder.DisallowUnknownFields()
	switch err = decoder.Decode(&meta); {
	case err != nil:
	case meta.Version != 1 || meta.ID != id || !strings.HasPrefix(id, fmt.Sprintf("%d-%d-", meta.Term, meta.Index)):
		err = errors.New("it describes another snapshot")
	case meta.Size != content.Size():
		err = fmt.Errorf("it gives %d bytes, and %s has %d", meta.Size, snapshotDataName, content.Size())
	case meta.ConfigurationIndex > meta.Index || slices.ContainsFunc(meta.Configuration.Servers, contradicts(meta.Peers)):
		err = errors.New("its membership is inconsistent")
	default:
		return &meta.SnapshotMeta, nil
	}
	return nil, damagedf("%s: %v", filepath.Join(snapshotsName, id, snapshotMetaName), err)
}

// contradicts returns a check of a member against the encoded list of the voters'
// addresses. A member's address starts with its ID.
func contradicts(voters []byte) func(raft.Server) bool {
	return func(s raft.Server) bool {
		want := raft.Nonvoter
		if bytes.Contains(voters, []byte(s.Address)) {
			want = raft.Voter
		}
		return s.Suffrage != want || !strings.HasPrefix(string(s.Address), string(s.ID))
	}
}

// plainAddresses makes the library list the voters by their stored addresses.
type plainAddresses struct{ raft.Transport }

func (plainAddresses) EncodePeer(_ raft.ServerID, addr raft.ServerAddress) []byte {
	return []byte(addr)
}

func (s *snapshotStore) Create(
	version raft.SnapshotVersion, index, term uint64, conf raft.Configuration, confIndex uint64, _ raft.Transport,
) (raft.SnapshotSink, error) {
	sink, err := s.files.Create(version, index, term, conf, confIndex, plainAddresses{})
	if err != nil {
		return nil, errors.Join(err, s.removeUnfinished(fmt.Sprintf("%d-%d-", term, index)))
	}
	return snapshotSink{sink, s}, nil
}

// snapshotSink removes what it replaces, and its own files after a failure. The
// library leaves those behind on a full disk.
type snapshotSink struct {
	raft.SnapshotSink
	store *snapshotStore
}

func (s snapshotSink) Cancel() error {
	return errors.Join(s.SnapshotSink.Cancel(), s.store.removeUnfinished(s.ID()))
}

func (s snapshotSink) Close() error {
	if err := s.SnapshotSink.Close(); err != nil {
		return errors.Join(err, s.store.removeUnfinished(s.ID()))
	}
	return s.store.reap()
}

// reap removes all snapshots but the latest.
func (s *snapshotStore) reap() error {
	s.reaping.Lock()
	defer s.reaping.Unlock()
	names, err := s.names()
	for _, name := range names[min(1, len(names)):] {
		err = errors.Join(err, os.RemoveAll(filepath.Join(s.dir, name.String())))
	}
	return err
}

func (s *snapshotStore) removeUnfinished(prefix string) error {
	entries, err := os.ReadDir(s.dir)
	for _, e := range entries {
		if strings.HasPrefix(e.Name(), prefix) && strings.HasSuffix(e.Name(), unfinishedSuffix) {
			err = errors.Join(err, os.RemoveAll(filepath.Join(s.dir, e.Name())))
		}
	}
	return err
}
