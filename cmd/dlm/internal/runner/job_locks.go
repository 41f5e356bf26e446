package runner

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
)

// holding is what a command runs under: one lock, or the items of --count.
type holding interface {
	Deadline() time.Time
	Done() <-chan struct{}
	Err() error
	Extend(ctx context.Context, ttl time.Duration) error
	Release(ctx context.Context) error
}

func (j *job) holding() holding {
	if j.items != nil {
		return j.items
	}
	return j.lock
}

// locks returns the parts of the holding.
func (j *job) locks() []*dlm.Lock {
	if j.items != nil {
		return j.items.Locks()
	}
	return []*dlm.Lock{j.lock}
}

// holdsAny reports whether one of the locks is still held.
func (j *job) holdsAny() bool {
	return slices.ContainsFunc(j.locks(), func(lock *dlm.Lock) bool { return lock.Err() == nil })
}

// describeLost names the lock whose loss err reports, with its token.
func (j *job) describeLost(err error) string {
	if loss, ok := errors.AsType[*dlm.LostError](err); ok && j.items != nil {
		return fmt.Sprintf("the lock on %s (token %d)", display.Quote(loss.Key), loss.Token)
	}
	return fmt.Sprintf("%s (token %d)", j.name, j.lock.Token)
}

// follow selects the locks whose events the job observes. The manager can have others, such
// as that on a pool's queue.
func (j *job) follow(name string, keys ...string) {
	j.name = name
	j.mu.Lock()
	defer j.mu.Unlock()
	j.heldKeys = keys
	j.renewedKeys = map[string]bool{}
}

func (j *job) follows(key string) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	return slices.Contains(j.heldKeys, key)
}

// completesRenewal records the renewal of a key, and reports whether all keys have now
// had one. Only then has the holding's deadline moved by a whole interval.
func (j *job) completesRenewal(key string) bool {
	j.mu.Lock()
	defer j.mu.Unlock()
	j.renewedKeys[key] = true
	if len(j.renewedKeys) < len(j.heldKeys) {
		return false
	}
	clear(j.renewedKeys)
	return true
}
