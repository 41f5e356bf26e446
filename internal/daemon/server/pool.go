package server

import (
	"container/list"
	"context"
	"sync"
	"time"
)

const (
	// smallBytes is what a request may occupy without counting against poolBytes.
	smallBytes = 16 << 10
	// poolBytes bounds the larger requests of a pool. A single one may exceed it.
	poolBytes = 32 << 20
)

// pool bounds one kind of a client's requests in progress, in number and in bytes.
// A full pool aborts the request that has waited longest for its caller to send or
// receive. So one stuck process cannot keep out the others that share its name.
type pool struct {
	grace time.Duration // how long a request may wait for its caller regardless

	mu      sync.Mutex
	count   int
	bytes   int
	stalled list.List     // of *slot, oldest first
	turn    chan struct{} // held by the first request that waits for bytes
	freed   chan struct{} // signals it
}

func newPool(grace time.Duration) *pool {
	return &pool{grace: grace, turn: make(chan struct{}, 1), freed: make(chan struct{}, 1)}
}

// slot is one request's share of a pool. Only its handler calls its methods.
type slot struct {
	abort func() // makes the request's reads and writes fail; called with the pool's mutex

	// The rest is guarded by the pool's mutex.
	pool    *pool
	bytes   int
	stall   *list.Element // while it waits for its caller
	since   time.Time
	evicted bool // it no longer counts
}

// enter adds a slot, unless the pool is full.
func (p *pool) enter(s *slot, limit int) bool {
	p.mu.Lock()
	defer p.mu.Unlock()
	for p.count >= limit {
		if !p.evict(0) {
			return false
		}
	}
	s.pool = p
	p.count++
	return true
}

// evict aborts the oldest stalled request with at least minBytes, and reports
// whether there was one. It requires the mutex, as do remove and fit.
func (p *pool) evict(minBytes int) bool {
	for e := p.stalled.Front(); e != nil; e = e.Next() {
		switch s := e.Value.(*slot); {
		case time.Since(s.since) < p.grace:
			return false
		case s.bytes >= minBytes:
			p.remove(s)
			s.evicted = true
			s.abort()
			return true
		}
	}
	return false
}

func (p *pool) remove(s *slot) {
	if s.evicted {
		return
	}
	if s.stall != nil {
		p.stalled.Remove(s.stall)
	}
	if s.bytes > 0 {
		select {
		case p.freed <- struct{}{}:
		default:
		}
	}
	p.count, p.bytes, s.bytes, s.stall = p.count-1, p.bytes-s.bytes, 0, nil
}

func (p *pool) fit(s *slot, size int) bool {
	if s.evicted {
		return false
	}
	for p.bytes > s.bytes && p.bytes-s.bytes+size > poolBytes {
		if !p.evict(1) {
			return false
		}
	}
	p.bytes, s.bytes = p.bytes-s.bytes+size, size
	return true
}

func (s *slot) leave() {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	s.pool.remove(s)
}

// moveTo changes the slot's pool, unless the other one is full.
func (s *slot) moveTo(p *pool, limit int) bool {
	var moved slot
	if !p.enter(&moved, limit) {
		return false
	}
	if !moved.grow(s.bytes) {
		moved.leave()
		return false
	}
	s.leave()
	s.pool, s.bytes, s.evicted = p, moved.bytes, false
	return true
}

// grow raises the slot's size to at least this many bytes, if they fit.
func (s *slot) grow(size int) bool {
	if size <= max(s.bytes, smallBytes) {
		return true
	}
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	return s.pool.fit(s, size)
}

// reserve is grow, but waits for room.
func (s *slot) reserve(ctx context.Context, size int) error {
	p := s.pool
	select {
	case p.turn <- struct{}{}:
		defer func() { <-p.turn }()
	case <-ctx.Done():
		return ctx.Err()
	}
	for !s.grow(size) {
		select {
		case <-p.freed:
		case <-time.After(p.grace / 10): // a request may have used up its grace
		case <-ctx.Done():
			return ctx.Err()
		}
	}
	return nil
}

// tryReserve is grow, but does not overtake requests that wait for room.
func (s *slot) tryReserve(size int) bool {
	return (size <= smallBytes || s.bytes > 0 || len(s.pool.turn) == 0) && s.grow(size)
}

// shrink gives up the slot's bytes.
func (s *slot) shrink() {
	s.pool.mu.Lock()
	defer s.pool.mu.Unlock()
	s.pool.bytes, s.bytes = s.pool.bytes-s.bytes, 0
}

// awaitCaller runs a read or a write, during which the slot can be evicted. It
// reports whether the request may go on.
func (s *slot) awaitCaller(transfer func()) bool {
	if s.setStalled(true) {
		transfer()
	}
	return s.setStalled(false)
}

func (s *slot) setStalled(stalled bool) (alive bool) {
	p := s.pool
	p.mu.Lock()
	defer p.mu.Unlock()
	switch {
	case s.evicted:
	case stalled:
		s.stall, s.since = p.stalled.PushBack(s), time.Now()
	default:
		p.stalled.Remove(s.stall)
		s.stall = nil
	}
	return !s.evicted
}
