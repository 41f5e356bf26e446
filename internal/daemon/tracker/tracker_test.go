package tracker_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/internal/backend/forcedby"
	"github.com/go-dlm/dlm/internal/daemon/tracker"
	"github.com/go-dlm/dlm/memlock"
)

// fixture has a store with a liveness window of 10s, and one daemon's view of it.
type fixture struct {
	t      *testing.T
	store  *faultyStore // as other daemons use it
	daemon driver.Backend
	began  time.Time

	mu    sync.Mutex
	lines []string
}

type faultyStore struct {
	*memlock.Backend
	downUntil atomic.Int64 // until then reads fail, and releases get no response
}

func (s *faultyStore) failFor(d time.Duration) { s.downUntil.Store(time.Now().Add(d).UnixNano()) }

func (s *faultyStore) down() bool { return time.Now().UnixNano() < s.downUntil.Load() }

var errDown = errors.New("no response")

func (s *faultyStore) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	if s.down() {
		return driver.KeyInfo{}, errDown
	}
	return s.Backend.Inspect(ctx, key)
}

func (s *faultyStore) Release(ctx context.Context, lease driver.Lease) error {
	if err := s.Backend.Release(ctx, lease); !s.down() {
		return err
	}
	return errDown
}

func (f *fixture) note(h history.Hold, text string) {
	for note, applies := range map[string]bool{" presumed": h.Presumed, " start unknown": h.StartUnknown} {
		if applies {
			text += note
		}
	}
	f.mu.Lock()
	defer f.mu.Unlock()
	f.lines = append(f.lines, strings.Join(strings.Fields(h.Owner+" "+text+" "+h.Reason+" "+h.ForcedBy), " "))
}

func (f *fixture) Start(h history.Hold) {
	f.note(h, fmt.Sprint("starts ", h.Start.Sub(f.began), " waited ", h.Waited))
}

func (f *fixture) End(h history.Hold)   { f.note(h, fmt.Sprint(h.Outcome, " ", h.End.Sub(f.began))) }
func (f *fixture) Amend(h history.Hold) { f.note(h, "amended") }

func request(key, owner string) driver.Request {
	return driver.Request{Key: key, Owner: owner, TTL: time.Minute, Limit: 1, Enqueue: true, Manager: "m"}
}

func (f *fixture) acquire(b driver.Backend, owner string, want error) driver.Lease {
	lease, err := b.Acquire(f.t.Context(), request("k", owner))
	f.want(err, want)
	return lease
}

func (f *fixture) extend(b driver.Backend, lease driver.Lease, want error) {
	batch := []driver.Renewal{{Lease: lease}}
	b.Extend(f.t.Context(), batch)
	f.want(batch[0].Err, want)
}

func (f *fixture) want(err, want error) {
	f.t.Helper()
	if synctest.Wait(); !errors.Is(err, want) {
		f.t.Fatalf("got error %v, want %v", err, want)
	}
}

func capability[T any](f *fixture) T {
	c, _ := driver.As[T](f.daemon)
	return c
}

// handOver gives the key to "b" at 3s.
func (f *fixture) handOver(a driver.Lease) {
	time.Sleep(time.Second)
	f.acquire(f.daemon, "b", driver.ErrHeld)
	time.Sleep(2 * time.Second)
	f.want(f.daemon.Release(f.t.Context(), a), nil)
}

// In each case "a" acquires "k" through the daemon at 0s, for 1m.
func TestEndsOfHolds(t *testing.T) {
	ctx := context.Background()
	handedOver := "a released 3s; b starts 3s waited 2s; "
	for name, tt := range map[string]struct {
		run  func(f *fixture, a driver.Lease)
		want string
	}{
		"release": {func(f *fixture, a driver.Lease) {
			f.acquire(f.daemon, "a", nil)
			time.Sleep(time.Second)
			f.want(f.daemon.Release(ctx, a), nil)
			f.extend(f.daemon, a, driver.ErrLost)
		}, "a released 1s"},
		"silence after a renewal": {func(f *fixture, a driver.Lease) {
			time.Sleep(30 * time.Second)
			f.extend(f.daemon, a, nil)
		}, "a expired 1m30s presumed"},
		"longer TTL": {func(f *fixture, a driver.Lease) {
			time.Sleep(30 * time.Second)
			a.TTL = 2 * time.Minute
			f.extend(f.daemon, a, nil)
			f.extend(f.daemon, a, nil)
		}, "a amended; a expired 2m30s presumed"},
		"minimum hold": {func(f *fixture, a driver.Lease) {
			a.TTL = 5 * time.Minute
			f.extend(f.daemon, a, nil)
		}, "a amended; a expired 5m0s presumed"},
		"late renewal": {func(f *fixture, a driver.Lease) {
			time.Sleep(time.Minute + time.Millisecond)
			f.extend(f.daemon, a, driver.ErrLost)
		}, "a expired 1m0s"},
		"move to another daemon": {func(f *fixture, a driver.Lease) {
			time.Sleep(30 * time.Second)
			f.extend(f.store, a, nil)
		}, "a unknown 1m0.5s the holder moved to another daemon"},
		"move while the store cannot be read": {func(f *fixture, a driver.Lease) {
			f.store.failFor(61 * time.Second)
			time.Sleep(30 * time.Second)
			f.extend(f.store, a, nil)
		}, "a unknown 1m2.5s the holder moved to another daemon"},
		"move from another daemon": {func(f *fixture, a driver.Lease) {
			f.want(f.daemon.Release(ctx, a), nil)
			b := f.acquire(f.store, "b", nil)
			time.Sleep(time.Second)
			f.extend(f.daemon, b, nil)
			f.want(f.daemon.Release(ctx, b), nil)
			f.want(f.daemon.Release(ctx, f.acquire(f.store, "c", nil)), nil)
		}, "a released 0s; b starts 1s waited 0s start unknown; b released 1s start unknown; c released 1s start unknown"},
		"release without a response": {func(f *fixture, a driver.Lease) {
			f.store.failFor(time.Second)
			f.want(f.daemon.Release(ctx, a), errDown)
			time.Sleep(time.Second)
			f.want(f.daemon.Release(ctx, a), driver.ErrLost)
		}, "a released 0s presumed the store did not confirm the release"},
		"force": {func(f *fixture, _ driver.Lease) {
			_, err := capability[driver.Forcer](f).ForceRelease(forcedby.NewContext(ctx, "ops"), "k", 0)
			f.want(err, nil)
		}, "a forced 0s ops"},
		"force elsewhere": {func(f *fixture, _ driver.Lease) {
			_, err := f.store.ForceRelease(ctx, "k", 0)
			f.want(err, nil)
		}, "a lost 0s the store no longer had the lock"},
		"unconfirmed hand-over": {(*fixture).handOver, handedOver + "b unknown 8.5s handed to a waiter that never confirmed it"},
		"confirmed hand-over": {func(f *fixture, a driver.Lease) {
			f.handOver(a)
			f.acquire(f.daemon, "b", nil)
		}, handedOver + "b expired 1m3s presumed"},
		"withdrawn hand-over": {func(f *fixture, a driver.Lease) {
			f.handOver(a)
			f.want(f.daemon.Release(ctx, driver.Lease{Key: "k", Owner: "b"}), nil)
		}, handedOver + "b released 3s granted to a request that its client withdrew"},
		"downgrade": {func(f *fixture, a driver.Lease) {
			f.want(capability[driver.Downgrader](f).Downgrade(ctx, a), nil)
		}, "a amended downgraded to shared mode at 2000-01-01T00:00:00.000Z; a expired 1m0s presumed"},
		"planned expiry": {func(f *fixture, a driver.Lease) {
			reporter := capability[interface {
				ReportHold(context.Context, history.Hold) error
			}](f)
			f.want(reporter.ReportHold(ctx, history.Hold{Key: "k", Owner: "a", Token: a.Token, ExitStatus: new(3), Planned: true}), nil)
		}, "a amended; a expired 1m0s presumed left to run out by its holder"},
		"several keys and a resize": {func(f *fixture, a driver.Lease) {
			x, y, p := request("x", "x"), request("y", "y"), request("p", "p")
			x.Enqueue, y.Enqueue, p.Limit = false, false, 3
			leases, err := capability[driver.MultiAcquirer](f).AcquireAll(ctx, []driver.Request{x, y})
			f.want(err, nil)
			permit, err := capability[driver.Resizer](f).Resize(ctx, p, 2)
			f.want(err, nil)
			for _, lease := range append(leases, permit, a) {
				f.want(f.daemon.Release(ctx, lease), nil)
			}
		}, "x starts 0s waited 0s; y starts 0s waited 0s; p starts 0s waited 0s; x released 0s; y released 0s; p released 0s; a released 0s"},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				store, err := memlock.New(memlock.NewStore(), nil)
				f := &fixture{t: t, store: &faultyStore{Backend: store}, began: time.Now()}
				f.want(err, nil)
				f.daemon = tracker.Wrap(f.store, f)
				defer f.daemon.Close()
				go func() { _ = capability[driver.Notifier](f).Listen(t.Context(), "m", func(driver.Event) {}) }()
				synctest.Wait()
				tt.run(f, f.acquire(f.daemon, "a", nil))
				time.Sleep(time.Hour)
				synctest.Wait()
				// A hand-over's event can overtake the response to the release, so only the
				// records of one owner have an order. Owners are single letters.
				want := strings.Split("a starts 0s waited 0s; "+tt.want, "; ")
				for _, lines := range [][]string{f.lines, want} {
					slices.SortStableFunc(lines, func(a, b string) int { return strings.Compare(a[:1], b[:1]) })
				}
				if !slices.Equal(f.lines, want) {
					t.Errorf("recorded %q, want %q", f.lines, want)
				}
			})
		})
	}
}
