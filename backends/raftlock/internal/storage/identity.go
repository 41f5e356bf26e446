package storage

import (
	"crypto/rand"
	"encoding/hex"
	"errors"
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

func openIdentity(path string) (identityFile, error) {
	db, err := bbolt.Open(path, 0o600, &bbolt.Options{Timeout: 500 * time.Millisecond})
	if errors.Is(err, bbolt.ErrTimeout) {
		err = errors.New("it is in use by another node")
	}
	return identityFile{db}, err
}

// load returns the zero Identity if none is stored.
func (f identityFile) load() (id Identity, err error) {
	err = f.View(func(tx *bbolt.Tx) error {
		if b := tx.Bucket(identityKey); b != nil {
			return identityFormat.Decode(b.Get(identityKey), id.layout)
		}
		return nil
	})
	return id, err
}

func (f identityFile) save(id Identity) error {
	return f.Update(func(tx *bbolt.Tx) error {
		b, err := tx.CreateBucketIfNotExists(identityKey)
		if err != nil {
			return err
		}
		return b.Put(identityKey, identityFormat.Encode(id.layout))
	})
}
