package runner

import (
	"errors"
	"fmt"
	"slices"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/cmd/dlm/internal/keeper"
)

// holding returns what the command runs under: one lock, the items of --count, or a keeper's lock.
func (j *job) holding() keeper.Lock {
	switch {
	case j.attached != nil:
		return j.attached
	case j.items != nil:
		return j.items
	}
	return j.lock
}

// locks returns the parts of the holding.
func (j *job) locks() []*dlm.Lock {
	switch {
	case j.attached != nil:
		return j.attached.locks
	case j.items != nil:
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
	if loss, ok := errors.AsType[*dlm.LostError](err); ok && len(j.locks()) > 1 {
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
