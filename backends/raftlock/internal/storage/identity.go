package storage

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"time"

	"go.etcd.io/bbolt"

	"github.com/go-dlm/dlm/backends/raftlock/internal/wire"
)

// The version of the identity is that of the whole data directory.
var identityFormat = wire.Format{Name: "node identity", Magic: "DLMN", Version: 1}

// identityKey names both the bucket and its only key.
var identityKey = []byte("identity")

// Cluster is fixed when a cluster is created. Every member has a copy, because
// any of them may be the first leader and write it to the log.
type Cluster struct {
	ID         string        `json:"id"`
	TokenFloor int64         `json:"token_floor"`
	GrantDelay time.Duration `json:"grant_delay"`
}

// Identity says whose data a directory holds.
type Identity struct {
	Node    string
	Cluster Cluster // zero until the node creates or joins one
}

// NewID returns a random ID for a node or a cluster.
func NewID() string {
	var id [8]byte
	rand.Read(id[:])
	return hex.EncodeToString(id[:])
}

func (id *Identity) layout(c *wire.Codec) {
	wire.String(c, &id.Node)
	wire.String(c, &id.Cluster.ID)
	wire.Int(c, &id.Cluster.TokenFloor)
	wire.Int(c, &id.Cluster.GrantDelay)
}

// identityFile stores the identity. Its file lock guards the directory.
type identityFile struct{ *bbolt.DB }

func openIdentity(dir string) (identityFile, error) {
	path := filepath.Join(dir, identityName)
	_, err := readBolt(path)
	if errors.Is(err, wire.ErrDamaged) && !hasLog(dir) {
		err = os.Truncate(path, 0) // the first start could not finish the file
	}
	if err != nil {
		return identityFile{}, err
	}
	db, err := openBolt(path, false)
	return identityFile{db}, err
}

// hasLog reports whether a start may have come as far as the log.
func hasLog(dir string) bool {
	files, listErr := os.ReadDir(filepath.Join(dir, logName))
	_, err := os.Stat(filepath.Join(dir, watermarkName))
	return listErr != nil || len(files) > 0 || !errors.Is(err, os.ErrNotExist)
}

// ReadIdentity returns the identity in a directory, or zero if there is none. It
// takes no lock.
func ReadIdentity(dir string) (id Identity, err error) {
	buckets, err := readBolt(filepath.Join(dir, identityName))
	b, found := buckets[string(identityKey)]
	if !found {
		return Identity{}, err
	}
	if err := identityFormat.Decode(b[string(identityKey)], id.layout); err != nil {
		return Identity{}, fmt.Errorf("%s: %w", identityName, err)
	}
	return id, nil
}

func (f identityFile) save(id Identity) (err error) {
	defer recoverDamage(&err, identityName)
	return f.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists(identityKey)
		if err != nil {
			return err
		}
		return b.Put(identityKey, identityFormat.Encode(id.layout))
	})
}
