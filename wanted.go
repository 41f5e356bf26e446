package dlm

import (
	"maps"
	"slices"
	"time"
)

// wantedInterval is the pause between two reads of the keys whose waiters are watched.
const wantedInterval = 500 * time.Millisecond

// Wanted returns a channel that is closed once somebody waits for the lock's key,
// in this process or another. A holder can use it to keep a lock until it is needed
// elsewhere. The lock stays held, and the channel stays closed even if the waiter
// gives up. A caller of TryLock does not wait, and is normally not noticed.
//
// From the first call until the channel closes or the lock ends, the manager reads
// the key every 500ms, and less often if the reads are slow. It can miss a shorter
// wait. Failed reads go to the [Observer] and do not affect the lock.
//
// The channel is not closed when the lock ends, so select on [Lock.Done] too. It is
// never closed on a backend that does not support [Manager.GetLock].
func (l *Lock) Wanted() <-chan struct{} {
	g := l.g
	if g == nil {
		return nil
	}
	m := g.m
	m.mu.Lock()
	defer m.mu.Unlock()
	if g.wanted != nil {
		return g.wanted
	}
	g.wanted = make(chan struct{})
	if !g.state.Held() || m.inspector == nil {
		return g.wanted
	}
	if m.watched == nil {
		m.watched = make(map[string][]*grant)
		m.calls.Go(m.watchWaiters) // the manager is open, because it has a grant
	}
	m.watched[g.key] = append(m.watched[g.key], g)
	return g.wanted
}

// watchWaiters is the one goroutine that serves all calls of Wanted. It ends when no
// key is left to watch, as happens when the manager closes.
func (m *Manager) watchWaiters() {
	for keys := m.watchedKeys(); len(keys) > 0; keys = m.watchedKeys() {
		readEach(keys, func(key string) bool {
			m.checkWaiters(key)
			return true // a failure can be specific to one key
		})
		sleep(m.ctx, m.ctx, wantedInterval)
	}
}

// watchedKeys forgets the grants that have ended, and returns the keys of the others. If
// there are none, the next call of Wanted starts a new goroutine.
func (m *Manager) watchedKeys() []string {
	m.mu.Lock()
	defer m.mu.Unlock()
	for key, grants := range m.watched {
		m.watched[key] = slices.DeleteFunc(grants, func(g *grant) bool { return !g.state.Held() })
		if len(m.watched[key]) == 0 {
			delete(m.watched, key)
		}
	}
	if len(m.watched) == 0 {
		m.watched = nil
	}
	return slices.Collect(maps.Keys(m.watched))
}

// checkWaiters reads a key, and notifies its watched grants if it has a waiter.
func (m *Manager) checkWaiters(key string) {
	m.mu.Lock()
	// A grant that is added during the read may belong to the waiter that the read finds.
	before := len(m.watched[key])
	m.mu.Unlock()
	info, err := m.GetLock(m.ctx, key)
	if err != nil || len(info.Waiters) == 0 {
		return
	}
	m.mu.Lock()
	defer m.mu.Unlock()
	for _, g := range m.watched[key][:before] {
		if g.state.Held() {
			close(g.wanted)
		}
	}
	m.watched[key] = m.watched[key][before:]
}
