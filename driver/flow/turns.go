package flow

import (
	"context"
	"fmt"
	"slices"
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// turnLasts is the time after which a turn passes to the next caller even if its call
// has not returned, because the server may hang.
const turnLasts = time.Second

// Turns limits the number of concurrent calls per key. Further callers wait in order
// of arrival. Create it with [NewTurns]. It is safe for concurrent use.
type Turns struct {
	most int

	mu   sync.Mutex
	keys map[string]*turn
}

// turn is the state of a key that has calls in flight.
type turn struct {
	busy    int
	waiting []chan struct{} // each is closed when its turn has come
}

// NewTurns returns a Turns that admits at most limit callers per key at a time.
func NewTurns(limit int) *Turns { return &Turns{most: limit, keys: make(map[string]*turn)} }

// Take waits for a turn on the key. The turn ends when the caller calls leave, or
// after one second. If ctx ends first, the error matches ctx.Err() and
// [driver.ErrNotApplied].
func (t *Turns) Take(ctx context.Context, key string) (leave func(), err error) {
	t.mu.Lock()
	k := t.keys[key]
	if k == nil {
		k = &turn{}
		t.keys[key] = k
	}
	if k.busy < t.most {
		k.busy++
		t.mu.Unlock()
		return t.taken(key, k), nil
	}
	mine := make(chan struct{})
	k.waiting = append(k.waiting, mine)
	t.mu.Unlock()
	select {
	case <-mine:
		return t.taken(key, k), nil
	case <-ctx.Done():
	}
	t.mu.Lock()
	defer t.mu.Unlock()
	if i := slices.Index(k.waiting, mine); i >= 0 {
		k.waiting = slices.Delete(k.waiting, i, i+1)
	} else {
		t.next(key, k)
	}
	return nil, fmt.Errorf("%w: other requests for the key are not answered: %w", driver.ErrNotApplied, ctx.Err())
}

func (t *Turns) taken(key string, k *turn) (leave func()) {
	over := func() {
		t.mu.Lock()
		defer t.mu.Unlock()
		t.next(key, k)
	}
	timer := time.AfterFunc(turnLasts, over)
	return func() {
		if timer.Stop() {
			over()
		}
	}
}

// next passes a turn on. The mutex is held.
func (t *Turns) next(key string, k *turn) {
	if len(k.waiting) > 0 {
		close(k.waiting[0])
		k.waiting = slices.Delete(k.waiting, 0, 1)
		return
	}
	if k.busy--; k.busy == 0 {
		delete(t.keys, key)
	}
}
