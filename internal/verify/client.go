package verify

import (
	"context"
	"time"
)

// Kind is the way in which a key is acquired.
type Kind string

// Every client must serve KindLock and KindProbe, which are both exclusive locks.
const (
	KindLock   Kind = "lock"
	KindProbe  Kind = "probe"
	KindRead   Kind = "read"
	KindPermit Kind = "permit"
	KindLeader Kind = "leader"
	KindItem   Kind = "item"  // of a pool; see [SharingClient]
	KindShard  Kind = "shard" // likewise
)

// semaphoreCapacity is the number of permits of a key.
const semaphoreCapacity = 2

func (k Kind) exclusive() bool { return k != KindRead && k != KindPermit }

// Client is a lock library connected to a store. It is used concurrently.
type Client interface {
	Features() Features
	// Acquire returns a lock that is renewed until its release and outlives ctx.
	// The error matches dlm.ErrHeld if the key is taken, and dlm.ErrIndeterminate
	// if the outcome is unknown.
	Acquire(ctx context.Context, req Request) (Lock, error)
	// InUse reports whether the store has a holder or a waiter for the key.
	InUse(ctx context.Context, key string) (bool, error)
	Close(ctx context.Context) error
}

// Features says what a [Client] offers beyond exclusive locks.
type Features struct {
	Tokens    bool `json:"tokens"`
	ReadLocks bool `json:"read_locks"`
	Permits   bool `json:"permits"`
	Elections bool `json:"elections"`
	// Sessions says that a lock may end with its process, before its deadline.
	Sessions bool `json:"sessions"`
}

// Request describes an acquisition.
type Request struct {
	Key    string
	Kind   Kind
	TTL    time.Duration
	NoWait bool
}

// Lock is a granted request.
type Lock interface {
	// Token is the fencing token, or zero if the library has none.
	Token() int64
	// Deadline is the end of the promised validity, or zero if there is no promise.
	Deadline() time.Time
	// Context ends when the lock is lost, with the reason as its cause.
	Context() context.Context
	// Release is called once, even after a loss.
	Release(ctx context.Context) error
}

// Target says which client to open.
type Target struct {
	Index int
	URL   string
	TTL   time.Duration
}

// Opener connects a client. The context bounds only the call.
type Opener func(ctx context.Context, t Target) (Client, error)
