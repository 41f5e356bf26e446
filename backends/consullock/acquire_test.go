package consullock

import (
	"errors"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/driver"
)

// A request for a contended lock creates its ticket before it reads the queue.
func TestForeignKeyFoundAfterQueueing(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		const name = "dlm/k/lock"
		f, b := newFake(t)
		hold(t, b, "k", "a", shortTTL)
		enqueue(t, b, driver.Request{Key: "k", Owner: "try", TTL: shortTTL, Limit: 1})
		withdraw(t, b, "a")
		f.mu.Lock()
		f.keys[name] = &api.KVPair{Key: name, Value: []byte("foreign")}
		f.mu.Unlock()
		if _, err := ask(t, b, "k", "w", shortTTL); !errors.Is(err, driver.ErrInvalid) || !is(err, ProblemForeign) {
			t.Errorf("Acquire = %v, want ErrInvalid and ProblemForeign", err)
		}
		f.mu.Lock()
		delete(f.keys, name)
		f.mu.Unlock()
		nothingLeft(t, f, b, "k")
	})
}
