package cas_test

import (
	"context"
	"slices"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver/cas"
)

// runOnce is a process that locks another key and exits.
func runOnce(t *testing.T, s *server) {
	t.Helper()
	b := s.open(t)
	release(t, b, acquire(t, b, "other", "a", time.Second))
	_ = b.Close()
}

func sweepTwice(t *testing.T, s *server) {
	t.Helper()
	runOnce(t, s)
	for range 2 {
		time.Sleep(5 * time.Minute)
		runOnce(t, s)
	}
}

func wantKeys(t *testing.T, s *server, keys ...string) {
	t.Helper()
	if got := s.keys(); !slices.Equal(got, append([]string{cas.FloorKey}, keys...)) {
		t.Errorf("the store has the records %q, want the floor and %q", got, keys)
	}
}

func TestFreeKeysLeaveNothing(t *testing.T) {
	t.Parallel()
	for name, finish := range map[string]func(*testing.T, *server, *cas.Backend){
		"idle":  func(*testing.T, *server, *cas.Backend) { time.Sleep(45*time.Second + 1) },
		"close": func(_ *testing.T, _ *server, b *cas.Backend) { _ = b.Close() },
		"crash": func(t *testing.T, s *server, b *cas.Backend) {
			thaw := s.freeze(t)
			start := time.Now()
			if _ = b.Close(); time.Since(start) != time.Second {
				t.Errorf("Close took %v on a frozen store", time.Since(start))
			}
			thaw()
			wantKeys(t, s, "expired", "held", "released")
			sweepTwice(t, s)
		},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := newServer()
				b := s.open(t)
				release(t, b, acquire(t, b, "released", "a", time.Hour))
				acquire(t, b, "expired", "a", time.Second)
				acquire(t, b, "held", "a", time.Hour)
				time.Sleep(time.Second)
				finish(t, s, b)
				wantKeys(t, s, "held")
			})
		})
	}
}

func TestCleanupSparesKeyThatIsHeldAgain(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		b := s.open(t)
		cycle(t, b)
		acquire(t, s.open(t), "k", "b", time.Minute)
		_ = b.Close()
		wantKeys(t, s, "k")
	})
}

func TestStepOfTheStoreClockSweepsNoLock(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		acquire(t, s.open(t), "k", "a", time.Minute)
		s.locked(func() { s.offset = time.Hour })
		runOnce(t, s)
		wantKeys(t, s, "k")
	})
}

// undated has no time in its responses, as behind a proxy.
type undated struct{ *conn }

func (u undated) Get(ctx context.Context, key string) (cas.Record, error) {
	rec, err := u.conn.Get(ctx, key)
	rec.Now = time.Time{}
	return rec, err
}

func (u undated) List(ctx context.Context, prefix, after string, limit int) ([]cas.Record, error) {
	page, err := u.conn.List(ctx, prefix, after, limit)
	for i := range page {
		page[i].Now = time.Time{}
	}
	return page, err
}

func TestClockOfAClientSweepsNoLock(t *testing.T) {
	t.Parallel()
	synctest.Test(t, func(t *testing.T) {
		s := newServer()
		s.offset = -time.Hour
		acquire(t, s.open(t), "k", "a", 20*time.Minute)
		for range 3 {
			b := open(t, undated{&conn{server: s}}, cas.Options{})
			release(t, b, acquire(t, b, "other", "a", time.Second))
			_ = b.Close()
			time.Sleep(5 * time.Minute)
		}
		wantKeys(t, s, "k")
	})
}
