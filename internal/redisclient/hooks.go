package redisclient

import (
	"runtime"
	"sync"
	"weak"
)

// added holds what addOnce has returned, by a weak pointer to the client. A hook cannot be
// removed, so all users of a client share it.
type added[T any] struct {
	mu       sync.Mutex
	byClient map[any]T
}

// addOnce calls add only the first time for a client, and returns the result of that call.
// The result must not refer to the client, which could then never be collected.
func addOnce[C, T any](a *added[T], client *C, add func() T) T {
	a.mu.Lock()
	defer a.mu.Unlock()
	key := any(weak.Make(client))
	if result, ok := a.byClient[key]; ok {
		return result
	}
	if a.byClient == nil {
		a.byClient = make(map[any]T)
	}
	a.byClient[key] = add()
	runtime.AddCleanup(client, a.forget, key)
	return a.byClient[key]
}

func (a *added[T]) forget(key any) {
	a.mu.Lock()
	defer a.mu.Unlock()
	delete(a.byClient, key)
}
