package sqlitelock

import (
	"sync"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/task"
)

// listeners tracks which Listen calls have waiters and so must poll.
type listeners struct {
	mu        sync.Mutex
	byManager map[string]*listener
}

type listener struct {
	wake    chan struct{}
	waiters map[waiterID]time.Time // when the ticket loses its place
}

type waiterID struct{ key, owner string }

func (ls *listeners) add(manager string) *listener {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if ls.byManager == nil {
		ls.byManager = make(map[string]*listener)
	}
	l := &listener{wake: make(chan struct{}, 1), waiters: make(map[waiterID]time.Time)}
	ls.byManager[manager] = l
	return l
}

func (ls *listeners) remove(manager string, l *listener) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if ls.byManager[manager] == l {
		delete(ls.byManager, manager)
	}
}

// addWaiter keeps the request's manager polling for at most d.
func (ls *listeners) addWaiter(req driver.Request, d time.Duration) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	if l := ls.byManager[req.Manager]; l != nil {
		id := waiterID{req.Key, req.Owner}
		if _, known := l.waiters[id]; !known {
			task.Signal(l.wake)
		}
		l.waiters[id] = time.Now().Add(d)
	}
}

func (ls *listeners) removeWaiter(key, owner string) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, l := range ls.byManager {
		delete(l.waiters, waiterID{key, owner})
	}
}

// hasWaiters deletes dead waiters until it finds a live one. Map iteration starts
// at random, so repeated calls reach all dead ones.
func (ls *listeners) hasWaiters(l *listener) bool {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for id, deadline := range l.waiters {
		if time.Now().Before(deadline) {
			return true
		}
		delete(l.waiters, id)
	}
	return false
}

// wake makes managers poll at once.
func (ls *listeners) wake(managers []string) {
	ls.mu.Lock()
	defer ls.mu.Unlock()
	for _, manager := range managers {
		if l := ls.byManager[manager]; l != nil {
			task.Signal(l.wake)
		}
	}
}
