package redislock_test

import (
	"context"
	"sync"
	"testing"
	"time"
)

// The tests must pass if any process stalls for two seconds.
const (
	// shortTimeout is for a timeout that a test waits for, and that other steps must meet.
	shortTimeout = 3 * time.Second
	// nodeTimeout is for quorums whose requests must not time out. A vote has at most
	// half of its TTL, so it needs a long TTL too.
	nodeTimeout = 10 * time.Second
	// shortWindow is for a live waiter whose polls a test waits for.
	shortWindow = 8 * time.Second
)

// manualDeadline is a context whose deadline passes when the test calls expire.
type manualDeadline struct {
	context.Context
	done   chan struct{}
	expire func()
}

func newManualDeadline(t *testing.T) *manualDeadline {
	done := make(chan struct{})
	d := &manualDeadline{Context: context.Background(), done: done, expire: sync.OnceFunc(func() { close(done) })}
	t.Cleanup(d.expire)
	return d
}

func (d *manualDeadline) Done() <-chan struct{} { return d.done }

func (d *manualDeadline) Err() error {
	select {
	case <-d.done:
		return context.DeadlineExceeded
	default:
		return nil
	}
}
