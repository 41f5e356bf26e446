package storage

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"path/filepath"

	wal "github.com/hashicorp/raft-wal"
	"github.com/hashicorp/raft-wal/metadb"
	"github.com/hashicorp/raft-wal/types"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

// The keys of the stable store. All but the last are the Raft library's.
const (
	termKey     = "CurrentTerm"
	voteTermKey = "LastVoteTerm"
	voteKey     = "LastVoteCand"
	maxTTLKey   = "MemberMaxTTL"
)

// walMeta is a verified copy of raft-wal's database. As a [types.MetaStore] it
// keeps changes in memory.
type walMeta struct {
	state  types.PersistentState
	stable bucket
}

func readWALMeta(dir string) (*walMeta, error) {
	buckets, err := readBolt(filepath.Join(dir, walMetaName))
	if err != nil || buckets == nil {
		return new(walMeta), err
	}
	m := &walMeta{stable: buckets[metadb.StableBucket]}
	if err = m.parse(buckets[metadb.MetaBucket]); err != nil && !errors.Is(err, wire.ErrVersion) {
		err = damagedf("%s: %v", metadb.FileName, err)
	}
	return m, err
}

func (m *walMeta) parse(segments bucket) error {
	if segments == nil || m.stable == nil {
		return errors.New("a bucket is missing")
	}
	if len(segments) > 0 {
		decoder := json.NewDecoder(bytes.NewReader(segments[metadb.MetaKey]))
		decoder.DisallowUnknownFields()
		if err := decoder.Decode(&m.state); err != nil {
			return err
		}
	}
	for _, s := range m.state.Segments {
		if s.ID >= m.state.NextSegmentID || s.Codec != wal.CodecBinaryV1 {
			return errors.New("its list of segments is inconsistent")
		}
	}
	for key, value := range m.stable {
		if isDamagedKey(key) {
			return fmt.Errorf("unknown key %q", key)
		}
		if err := voteFormat.Decode(value, func(c *wire.Codec) { wire.String(c, new(string)) }); err != nil {
			return err
		}
	}
	return nil
}

// isDamagedKey reports whether a key differs from one of the Raft library's in one
// byte. The node would forget its term or its vote.
func isDamagedKey(key string) bool {
	for _, known := range []string{termKey, voteTermKey, voteKey} {
		differences := 0
		for i := range min(len(key), len(known)) {
			if key[i] != known[i] {
				differences++
			}
		}
		if len(key) == len(known) && differences == 1 {
			return true
		}
	}
	return false
}

func (m *walMeta) Load(string) (types.PersistentState, error) { return m.state, nil }

func (m *walMeta) CommitState(state types.PersistentState) error {
	m.state = state
	return nil
}

func (m *walMeta) GetStable(key []byte) ([]byte, error) { return m.stable[string(key)], nil }

func (*walMeta) SetStable(_, _ []byte) error { return errReadOnly }

func (*walMeta) Close() error { return nil }
