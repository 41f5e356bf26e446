package dlm

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"encoding/hex"
	"strings"
)

type ownerKey struct{}

// WithOwner returns a context that carries an owner: an identity that makes locks
// re-entrant and lets the store detect deadlocks. An empty id means no owner,
// which is the default. Without an owner, a goroutine that locks a key twice waits
// for itself until its context ends.
//
// If the manager already holds a key for the same owner, acquiring it again
// returns a nested [Lock] at once, with the same Value and Token. The key is freed
// when all these locks have been released. A shared request under an exclusive
// lock gets a nested exclusive lock. An exclusive request under a shared lock
// fails with an [*UpgradeError].
//
// An id is local to one manager. Two managers exclude each other even if they use
// the same id.
//
// Stores with Deadlocks in their [Manager.Properties] detect wait-for cycles
// between owners, across all managers, and fail the newest request in the cycle
// with [ErrDeadlock]. They miss cycles that pass through a semaphore or an
// acquisition without an owner.
//
// Detection assumes that an owner releases nothing while it waits. Give each
// independent goroutine its own id, or the store may report a cycle that was about
// to resolve. It may also report one while a lock whose release failed with
// [ErrIndeterminate] remains in the store.
func WithOwner(ctx context.Context, id string) context.Context {
	return context.WithValue(ctx, ownerKey{}, id)
}

// OwnerFromContext returns the id that [WithOwner] set, or "". A wrapper that
// serves several clients can use it to keep their owners apart.
func OwnerFromContext(ctx context.Context) string {
	id, _ := ctx.Value(ownerKey{}).(string)
	return id
}

// party returns the name under which the store knows an owner of this manager, or ""
// if the store does not detect deadlocks.
func (m *Manager) party(owner string) string {
	if owner == "" || !m.props.Deadlocks {
		return ""
	}
	sum := sha256.Sum256([]byte(m.id + "\x00" + owner))
	return hex.EncodeToString(sum[:16])
}

// newValue returns a unique lock value: the label and at least 128 random bits.
func newValue(label string) string {
	return label + "/" + rand.Text()
}

// labelOf returns the label within a value.
func labelOf(value string) string {
	// The random part has no slash, but a label may have some.
	if i := strings.LastIndexByte(value, '/'); i >= 0 {
		return value[:i]
	}
	return value
}
