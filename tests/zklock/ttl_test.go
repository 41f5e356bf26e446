package zklock_test

import (
	"errors"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
)

func TestAutoRenewOffLastsTheTTL(t *testing.T) {
	r := onSharedServer(t)
	// A quarter of the timeout is left for each confirmation of the lease.
	const timeout, ttl = 12 * time.Second, 13 * time.Second
	m, _ := r.manage(timeout, &dlm.LockConfig{AutoRenew: dlm.Off})
	other, _ := r.manage(longSession, nil)
	start := time.Now()
	l := r.Acquire(m, "k", ttl)
	acquired := time.Now()
	r.Acquire(other, "k", time.Minute)
	if !errors.Is(l.Err(), dlm.ErrLost) {
		t.Errorf("the first lock has error %v, want ErrLost", l.Err())
	}
	if end := l.Deadline(); end.Sub(start) < ttl*95/100 || end.Sub(acquired) > ttl {
		t.Errorf("the lock lasted %v, want %v", end.Sub(start), ttl)
	}
}
