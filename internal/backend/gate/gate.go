// Package gate limits the work that no lock and no ticket depends on. Without a limit, a
// flood of acquisitions or reads would queue in the client or the store, ahead of the renewals.
package gate

import (
	"slices"
	"sync"
	"time"
)

// staleWait is the wait after which the newest caller goes first. In strict order, an
// overload would admit each caller just as it gives up.
const staleWait = time.Second

// Gate admits a limited number of callers at a time. It is safe for concurrent use.
type Gate struct {
	// Width is that number. It must not change.
	Width int

	mu      sync.Mutex
	inside  int
	waiting []*entrant // oldest first; empty unless the gate is full
}

type entrant struct {
	since    time.Time
	admitted chan struct{}
}

// Enter waits for a place, or until giveUp receives. After true, the caller must call Leave.
func (g *Gate) Enter(giveUp <-chan struct{}) bool {
	e := g.join()
	if e == nil {
		return true
	}
	select {
	case <-e.admitted:
		return true
	case <-giveUp:
	}
	if !g.withdraw(e) {
		g.Leave()
	}
	return false
}

// join takes a free place and returns nil, or else queues the caller.
func (g *Gate) join() *entrant {
	g.mu.Lock()
	defer g.mu.Unlock()
	if g.inside < g.Width {
		g.inside++
		return nil
	}
	e := &entrant{time.Now(), make(chan struct{})}
	g.waiting = append(g.waiting, e)
	return e
}

// withdraw reports false if the entrant has been admitted meanwhile.
func (g *Gate) withdraw(e *entrant) bool {
	g.mu.Lock()
	defer g.mu.Unlock()
	i := slices.Index(g.waiting, e)
	if i >= 0 {
		g.waiting = slices.Delete(g.waiting, i, i+1)
	}
	return i >= 0
}

// Leave passes the caller's place on.
func (g *Gate) Leave() {
	g.mu.Lock()
	defer g.mu.Unlock()
	if len(g.waiting) == 0 {
		g.inside--
		return
	}
	next := 0
	if time.Since(g.waiting[0].since) >= staleWait {
		next = len(g.waiting) - 1
	}
	close(g.waiting[next].admitted)
	g.waiting = slices.Delete(g.waiting, next, next+1)
}
