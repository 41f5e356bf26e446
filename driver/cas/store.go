package cas

import (
	"context"
	"errors"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// FloorKey names the one permanent record, from which all keys draw their tokens. No
// lock has this key.
const FloorKey = ""

// ErrConflict is the result of a write whose condition did not hold.
var ErrConflict = errors.New("the record was changed by another client")

// ErrFull marks a write that had no effect because the store, or a quota, has no room for
// another record. The backend then deletes the records of free keys, and tries again.
var ErrFull = errors.New("no room for another record")

// Store keeps one record per key. Keys are UTF-8 strings of up to 512 bytes, and
// differ if their bytes differ. All methods are safe for concurrent use, and return
// promptly when their context ends. After a timeout, [context.Cause] matches
// [context.DeadlineExceeded]. A request without a response may be sent again while the
// first is still open, and must not wait for it.
//
// An error that guarantees that the request had no effect matches
// [driver.ErrNotApplied], or is a [*driver.RefusedError]. After any other error, a write
// may still take effect. Errors reach the user unchanged.
type Store interface {
	// Get returns the latest record of a key. If there is none, the result has an empty
	// Version, and only its Now is read.
	Get(ctx context.Context, key string) (Record, error)

	// Put replaces the record that has this version. With an empty version, it creates
	// a record that does not exist. Otherwise it returns an error that matches
	// [ErrConflict]. In particular, a version never matches a record that was deleted,
	// even if the key has a record again. A creation that a limit prevents matches [ErrFull].
	//
	// The write must be durable when Put returns, and so must every write that a Get had
	// returned before Put was called. The result's Key and Data are not read.
	Put(ctx context.Context, version string, w Write) (Record, error)

	// Delete removes the record that has this version, or returns an error that matches
	// [ErrConflict]. The result for a missing record may also be nil.
	Delete(ctx context.Context, key, version string) error

	// List returns the first limit records, in byte order, whose keys have the prefix and
	// sort after the key after. It may return more, in any order, if they are all that match.
	List(ctx context.Context, prefix, after string, limit int) ([]Record, error)
}

// Watcher is implemented by a [Store] that reports changes. Without it, waiters poll.
type Watcher interface {
	// Watch passes a key's current record to handle, and then each later one, one at a
	// time. It may skip all but the latest. A deletion is a record with an empty Version.
	// Watch returns when ctx ends or the connection breaks.
	Watch(ctx context.Context, key string, handle func(Record)) error
}

// Record is the stored state of one key.
type Record struct {
	Key  string
	Data []byte
	// Version identifies one write. It is opaque, and is never used again for this key.
	Version string
	// Written is the store's time of the write, taken after the request arrived. Now is
	// the store's time of the response, or earlier. They let a new process see that a
	// lease has expired. Either is zero if it is unknown; never use the client's clock.
	Written, Now time.Time
	// Server is a name that changes when the record may have lost writes, such as that of the
	// server in a store whose failover can lose them. A key then draws new tokens, so they
	// keep rising by the clock. A version must not match under another name. Put may leave
	// it empty if it is that of the last Get. If the name differs between the records of one
	// server, Put must leave it empty for a renewal record; see [Write.Info].
	Server string
}

// Write is the new state of a key.
type Write struct {
	Key string
	// Data is JSON text. It differs in every write.
	Data []byte
	// ID is a random, nonempty string of at most 32 letters and digits. A store without
	// versions of its own can use it as the version.
	ID string
	// Info describes Data, for a store that shows the holders in its own tools. Its Key differs
	// from the write's in a renewal record, which belongs to one holder of that key.
	Info driver.KeyInfo
	// Holds is how long this client holds Info.Key after the write, or 0. Until then it needs
	// a connection for renewals.
	Holds time.Duration
}
