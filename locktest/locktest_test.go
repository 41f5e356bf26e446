package locktest_test

import (
	"context"
	"errors"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/locktest"
)

const ttl = 30 * time.Second

var errDown = errors.New("store down")

func run(t *testing.T, name string, test func(*testing.T, *locktest.Manager)) {
	t.Run(name, func(t *testing.T) {
		synctest.Test(t, func(t *testing.T) { test(t, locktest.New(t, nil)) })
	})
}

func want(t *testing.T, got, target error) {
	t.Helper()
	if !errors.Is(got, target) {
		t.Fatalf("got %v, want %v", got, target)
	}
}

func hold(t *testing.T, m *locktest.Manager, key string, opts *dlm.AcquireOptions) *dlm.Lock {
	t.Helper()
	lock, err := m.Acquire(t.Context(), key, ttl, opts)
	want(t, err, nil)
	return lock
}

func TestLose(t *testing.T) {
	for name, inject := range map[string]func(*locktest.Manager){
		"healthy": (*locktest.Manager).Heal,
		"delayed": func(m *locktest.Manager) { m.Delay(locktest.Extend, time.Hour) },
		"failing": func(m *locktest.Manager) { m.Fail(locktest.Extend, errDown) },
		"dropped": func(m *locktest.Manager) { m.DropResponses(locktest.Extend) },
	} {
		run(t, name, func(t *testing.T, m *locktest.Manager) {
			lock, other := hold(t, m, "k", nil), hold(t, m, "other", nil)
			inject(m)
			time.Sleep(ttl/3 + time.Second) // a renewal has started
			start := time.Now()
			want(t, m.Lose("k"), nil)
			want(t, lock.Err(), dlm.ErrLost)
			want(t, other.Err(), nil)
			if next := hold(t, m, "k", nil); next.Token <= lock.Token || time.Since(start) > 0 {
				t.Errorf("token %d follows %d after %v", next.Token, lock.Token, time.Since(start))
			}
		})
	}
	run(t, "readers end before the waiting writer enters", func(t *testing.T, m *locktest.Manager) {
		first, err := m.DowngradeLock(t.Context(), hold(t, m, "k", nil))
		want(t, err, nil)
		second := hold(t, m, "k", &dlm.AcquireOptions{Shared: true})
		time.AfterFunc(time.Second, func() { _ = m.Lose("k") })
		ctx, cancel := context.WithTimeout(t.Context(), 2*time.Second)
		defer cancel()
		_, err = m.AcquireLock(ctx, "k", ttl)
		want(t, err, nil)
		want(t, first.Err(), dlm.ErrLost)
		want(t, second.Err(), dlm.ErrLost)
	})
	run(t, "multi-lock", func(t *testing.T, m *locktest.Manager) {
		both, err := dlm.AcquireMulti(t.Context(), m.Manager, []string{"a", "b"}, ttl)
		want(t, err, nil)
		want(t, m.Lose("b"), nil)
		want(t, both.Err(), dlm.ErrLost)
	})
	run(t, "released", func(t *testing.T, m *locktest.Manager) {
		want(t, hold(t, m, "k", nil).Release(t.Context()), nil)
		want(t, m.Lose("k"), locktest.ErrNotHeld)
	})
}

func TestFaults(t *testing.T) {
	for _, tt := range []struct {
		name string
		op   locktest.Op
		call func(context.Context, *locktest.Manager, *dlm.Lock) error
	}{
		{"acquire", locktest.Acquire, func(ctx context.Context, m *locktest.Manager, _ *dlm.Lock) error {
			_, err := m.TryLock(ctx, "free", ttl)
			return err
		}},
		{"multi", locktest.Acquire, func(ctx context.Context, m *locktest.Manager, _ *dlm.Lock) error {
			_, err := dlm.TryMulti(ctx, m.Manager, []string{"a", "b"}, ttl)
			return err
		}},
		{"extend", locktest.Extend, func(ctx context.Context, _ *locktest.Manager, l *dlm.Lock) error { return l.Extend(ctx, ttl) }},
		{"release", locktest.Release, func(ctx context.Context, _ *locktest.Manager, l *dlm.Lock) error { return l.Release(ctx) }},
	} {
		run(t, tt.name+" fails", func(t *testing.T, m *locktest.Manager) {
			lock := hold(t, m, "k", nil)
			m.Fail(tt.op, errDown)
			err := tt.call(t.Context(), m, lock)
			want(t, err, errDown)
			want(t, err, dlm.ErrNotApplied)
			m.Heal()
			want(t, tt.call(t.Context(), m, lock), nil)
		})
		run(t, tt.name+" is unknown", func(t *testing.T, m *locktest.Manager) {
			lock := hold(t, m, "k", nil)
			m.DropResponses(tt.op)
			want(t, tt.call(t.Context(), m, lock), dlm.ErrIndeterminate)
		})
		run(t, tt.name+" is delayed", func(t *testing.T, m *locktest.Manager) {
			lock, start := hold(t, m, "k", nil), time.Now()
			m.Fail(locktest.All&^tt.op, errDown)
			m.Delay(tt.op, 2*time.Second)
			want(t, tt.call(t.Context(), m, lock), nil)
			if took := time.Since(start); took != 2*time.Second {
				t.Errorf("took %v, want 2s", took)
			}
		})
	}
	run(t, "Heal ends a delay", func(t *testing.T, m *locktest.Manager) {
		start := time.Now()
		m.Delay(locktest.All, time.Hour)
		time.AfterFunc(time.Second, m.Heal)
		hold(t, m, "k", nil)
		if took := time.Since(start); took != time.Second {
			t.Errorf("took %v, want 1s", took)
		}
	})
	run(t, "failed renewals lose the lock", func(t *testing.T, m *locktest.Manager) {
		lock := hold(t, m, "k", nil)
		m.Fail(locktest.Extend, errDown)
		time.Sleep(ttl)
		want(t, lock.Err(), dlm.ErrLost)
	})
}

func TestInvalidConfig(t *testing.T) {
	_, err := locktest.NewManager(&dlm.LockConfig{MaxHold: -1})
	want(t, err, dlm.ErrInvalid)
}
