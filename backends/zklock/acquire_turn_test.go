package zklock

import (
	"context"
	"errors"
	"path"
	"slices"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-zookeeper/zk"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/sharedread"
)

// Each owner's creation loses two races, and is then rejected.
func TestTryKeepsItsTurnAcrossRetries(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		b := unreached(t)
		var owners []string
		b.mu.Lock()
		s := b.sessions[0]
		s.syncs = sharedread.New(b.tasks, func(context.Context, string) (struct{}, error) { return struct{}{}, nil })
		s.queues = sharedread.New(b.tasks, func(context.Context, string) (queue, error) { return queue{hasParent: true}, nil })
		s.sender = newSender(nil, func(ops transaction) (results, error) {
			time.Sleep(time.Millisecond)
			if owners = append(owners, parseName(path.Base(ops[1].(*zk.CreateRequest).Path)+"0000000000").owner); len(owners)%3 == 0 {
				return nil, zk.ErrNoAuth
			}
			return nil, zk.ErrBadVersion
		})
		s.connected, s.useKey("k").cached.hasParent = true, true
		b.mu.Unlock()

		start := time.Now()
		var calls sync.WaitGroup
		for _, owner := range []string{"a", "b"} {
			calls.Go(func() {
				if _, err := b.Acquire(t.Context(), driver.Request{Key: "k", Owner: owner, Limit: 1}); !errors.Is(err, zk.ErrNoAuth) {
					t.Errorf("Acquire = %v, want %v", err, zk.ErrNoAuth)
				}
			})
			synctest.Wait()
		}
		calls.Wait()
		if want, took := []string{"a", "a", "a", "b", "b", "b"}, time.Since(start); !slices.Equal(owners, want) || took != 6*time.Millisecond {
			t.Errorf("creations by %q in %v, want %q without a pause", owners, took, want)
		}
	})
}
