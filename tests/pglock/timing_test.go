package pglock_test

import (
	"context"
	"net"
	"sync/atomic"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/pglock"
)

// These helpers keep tests independent of the machine's speed.

var (
	// retryForever is for waiters that must outlast a restart or a failover.
	retryForever = &dlm.LockConfig{MaxRetries: -1}
	// longTickets is for tickets that no manager refreshes.
	longTickets = &pglock.Options{LivenessWindow: 10 * time.Minute}
)

// disableLockTimeout makes acquires in table mode wait for a row until the test unlocks it.
func (r *fixture) disableLockTimeout() {
	r.Helper()
	r.s.MustDo("postgres", "alter function dlm.acquire_v2 set lock_timeout = 0; alter function dlm.acquire_many_v2 set lock_timeout = 0")
}

// awaitBlocked waits until a server session waits for a lock.
func (r *fixture) awaitBlocked() {
	r.Helper()
	r.Until("a statement is blocked", func() bool {
		return len(r.s.MustDo("postgres", "select from pg_stat_activity where wait_event_type = 'Lock'")) > 0
	})
}

// cancelOnWait returns a context that ends when a call first waits on it.
func cancelOnWait(parent context.Context) context.Context {
	ctx, cancel := context.WithCancel(parent)
	return waitCanceler{ctx, cancel}
}

type waitCanceler struct {
	context.Context
	cancel context.CancelFunc
}

func (c waitCanceler) Done() <-chan struct{} {
	c.cancel()
	return c.Context.Done()
}

// writeCanceler ends a context when a request has been sent.
type writeCanceler struct {
	net.Conn
	cancel *atomic.Pointer[context.CancelFunc] // nil until the test sets it
}

func (c writeCanceler) Write(b []byte) (int, error) {
	if cancel := c.cancel.Load(); cancel != nil {
		defer (*cancel)()
	}
	return c.Conn.Write(b)
}
