package zklock_test

import (
	"context"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/tests/servers"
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
	r.Succeeded(l, r.Acquire(other, "k", time.Minute))
	r.LastedItsTTL(l, start, acquired)
}

// A closed manager no longer calls Extend, but keeps the lock of a running function.
func TestCloseKeepsRunningFunctionsLock(t *testing.T) {
	r := onSharedServer(t)
	b, _ := r.open(session)
	m, err := dlm.NewManager(b, nil)
	r.Must(err)
	other, _ := r.open(longSession)
	running, finish, done := make(chan struct{}), make(chan struct{}), make(chan error, 1)
	go func() {
		done <- dlm.WithDistributedLock(r.Ctx(), m, "k", 5*time.Minute, func(context.Context) error {
			close(running)
			<-finish
			return nil
		})
	}()
	<-running
	ctx, cancel := context.WithTimeout(t.Context(), 100*time.Millisecond)
	defer cancel()
	if err := m.Close(ctx); err == nil {
		t.Error("Close did not report the running function")
	}
	for end := time.Now().Add(session + 2*time.Second); time.Now().Before(end); time.Sleep(200 * time.Millisecond) {
		r.Refused(other, request("k", "successor"))
	}
	close(finish)
	<-done
	r.Granted(other, request("k", "successor"))
}

// A session gets a new timeout with each connection.
func TestShortenedSessionEndsItsLocksFirst(t *testing.T) {
	t.Parallel()
	r := newFixture(t, servers.StartZooKeeper(t, nil))
	m, tap := r.manage(longSession, nil)
	l := r.Acquire(m, "k", time.Hour)
	r.nodes[0].Configure("maxSessionTimeout=6000")
	tap.Apply((*servers.Proxy).Refuse)
	r.nodes[0].Restart()
	tap.Apply((*servers.Proxy).Resume)
	other, _ := r.manage(longSession, nil)
	r.Until("the holder has reconnected", func() bool {
		_, err := m.GetLock(r.Ctx(), "k")
		return err == nil
	})
	r.StaysHeld(other, time.Second, l)
	tap.Apply((*servers.Proxy).Blackhole)
	defer tap.Apply((*servers.Proxy).Resume)
	r.Succeeded(l, r.Acquire(other, "k", time.Hour))
}
