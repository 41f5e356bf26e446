package zklock_test

import (
	"context"
	"crypto/tls"
	"errors"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// Over TLS locks are handed on and losses are told; who does not trust the server,
// or speaks TLS where it does not, gets no further.
func TestOverTLS(t *testing.T) {
	z := servers.StartZooKeeper(t, &servers.ZooKeeperConfig{TLS: true})[0]
	t.Parallel()
	manager := func(addr string, config *tls.Config) *dlm.Manager {
		m, err := zklock.NewLockManager([]string{addr}, nil, &zklock.Options{SessionTimeout: longSession, TLS: config})
		if err != nil {
			t.Fatal(err)
		}
		t.Cleanup(func() {
			ctx, cancel := context.WithTimeout(context.Background(), 2*time.Second)
			defer cancel()
			_ = m.Close(ctx) // the server may be gone
		})
		return m
	}
	within := func(d time.Duration) context.Context {
		ctx, cancel := context.WithTimeout(t.Context(), d)
		t.Cleanup(cancel)
		return ctx
	}
	for name, m := range map[string]*dlm.Manager{
		"not trusted": manager(z.SecureAddr(), &tls.Config{MinVersion: tls.VersionTLS12}),
		"no TLS":      manager(z.Addr(), z.TLSConfig()),
	} {
		if l, err := m.AcquireLock(within(2*time.Second), "k", session); err == nil || errors.Is(err, dlm.ErrHeld) {
			t.Errorf("%s: %v, %v", name, l, err)
		}
		_ = m.Close(within(time.Second)) // stops the failing handshakes
	}
	a, b := manager(z.SecureAddr(), z.TLSConfig()), manager(z.SecureAddr(), z.TLSConfig())
	first, err := a.AcquireLock(within(rig.Timeout), "k", session)
	if err != nil {
		t.Fatal(err)
	}
	got := make(chan *dlm.Lock, 1)
	go func() {
		defer close(got)
		l, err := b.AcquireLock(within(rig.Timeout), "k", session)
		if err != nil {
			t.Error(err)
			return
		}
		got <- l
	}()
	servers.Until(t, "the waiter is queued", func() bool {
		info, err := a.GetLock(within(rig.Timeout), "k")
		if err != nil {
			t.Fatal(err)
		}
		return len(info.Waiters) == 1
	})
	if err := first.Release(within(rig.Timeout)); err != nil {
		t.Fatal(err)
	}
	second := <-got
	if second == nil {
		t.FailNow()
	}
	if second.Token <= first.Token {
		t.Errorf("token %d after %d", second.Token, first.Token)
	}
	z.Kill()
	select {
	case <-second.Done():
	case <-time.After(rig.Timeout):
		t.Error("the loss was not told")
	}
}
