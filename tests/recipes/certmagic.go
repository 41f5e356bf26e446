package recipes

import (
	"context"
	"fmt"
	"sync"
	"time"

	"github.com/caddyserver/certmagic"

	"github.com/go-dlm/dlm"
)

// LockedStorage is a [certmagic.Storage] that keeps its data in another one, such as a
// bucket, and its locks in dlm. Only one server at a time then orders a certificate.
//
// certmagic cannot be notified of a lost lock. It finishes its order, while another server
// may start a second one, and then logs the error of Unlock, which matches [dlm.ErrLost].
type LockedStorage struct {
	certmagic.Storage
	m dlm.LockManager

	mu    sync.Mutex
	holds map[string]*hold // by name, from the start of Lock to the end of Unlock
}

type hold struct {
	lock *dlm.Lock // nil while Lock waits for the store
	over chan struct{}
}

// NewLockedStorage returns the value for certmagic.Config.Storage.
func NewLockedStorage(data certmagic.Storage, m dlm.LockManager) *LockedStorage {
	return &LockedStorage{Storage: data, m: m, holds: make(map[string]*hold)}
}

// Lock implements [certmagic.Locker].
func (s *LockedStorage) Lock(ctx context.Context, name string) error {
	h, err := s.reserve(ctx, name)
	if err != nil {
		return err
	}
	lock, err := s.m.AcquireLock(ctx, "certmagic/"+name, 30*time.Second)
	if err != nil {
		s.end(name, h)
		return err
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	h.lock = lock
	return nil
}

// Unlock implements [certmagic.Locker].
func (s *LockedStorage) Unlock(ctx context.Context, name string) error {
	s.mu.Lock()
	h := s.holds[name]
	if h == nil || h.lock == nil {
		s.mu.Unlock()
		return fmt.Errorf("%q is not locked", name)
	}
	lock := h.lock
	h.lock = nil
	s.mu.Unlock()

	defer s.end(name, h)
	return s.m.ReleaseLock(ctx, lock)
}

// reserve waits until no other goroutine uses the name. Unlock knows only the name, so
// after a loss it could otherwise release the lock of the next goroutine.
func (s *LockedStorage) reserve(ctx context.Context, name string) (*hold, error) {
	own := &hold{over: make(chan struct{})}
	for {
		s.mu.Lock()
		other := s.holds[name]
		if other == nil {
			s.holds[name] = own
			s.mu.Unlock()
			return own, nil
		}
		s.mu.Unlock()
		select {
		case <-other.over:
		case <-ctx.Done():
			return nil, ctx.Err()
		}
	}
}

func (s *LockedStorage) end(name string, h *hold) {
	s.mu.Lock()
	defer s.mu.Unlock()
	delete(s.holds, name)
	close(h.over)
}
