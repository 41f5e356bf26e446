package sessionpool

import (
	"context"
	"errors"
	"slices"
	"strconv"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	ttl     = 20 * time.Second
	latency = 10 * time.Millisecond
)

type (
	session = Session[struct{}, string]
	member  = Member[struct{}, string]
)

var errStore = errors.New("store failure")

// fixture is a pool over a fake store. A test holds mu except while it waits.
type fixture struct {
	*Pool[struct{}, string]
	t                   *testing.T
	mu                  sync.Mutex
	created, renewals   int
	createErr, renewErr error
	destroyed, lost     []string
}

func run(t *testing.T, test func(*testing.T, *fixture)) {
	synctest.Test(t, func(t *testing.T) {
		f := &fixture{t: t}
		f.Pool = New(Config[struct{}, string]{
			Package: "fake", Mutex: &f.mu, Tasks: task.NewGroup(),
			Create: func(_ context.Context, class time.Duration) (info Info[struct{}], err error) {
				info.TTL, info.Created = class, time.Now()
				f.request(func() {
					f.created++
					info.ID, err = strconv.Itoa(f.created), f.createErr
				})
				return info, err
			},
			RenewPause: func(ttl time.Duration) time.Duration { return ttl / 6 },
			Renew: func(context.Context, *session) (sent time.Time, err error) {
				sent = time.Now()
				f.request(func() { f.renewals, err = f.renewals+1, f.renewErr })
				return sent, err
			},
			Destroy: func(_ context.Context, id string) { f.request(func() { f.destroyed = append(f.destroyed, id) }) },
			Started: func(*session) {},
			Lost:    func(ticket string) { f.lost = append(f.lost, ticket) },
		})
		f.mu.Lock()
		defer f.close()
		test(t, f)
	})
}

func (f *fixture) request(apply func()) {
	time.Sleep(latency)
	f.mu.Lock()
	defer f.mu.Unlock()
	apply()
}

func (f *fixture) close() {
	f.mu.Unlock()
	defer f.mu.Lock()
	f.cfg.Tasks.Stop()
	f.cfg.Tasks.Wait()
	f.Close()
}

func (f *fixture) sleep(d time.Duration) {
	f.mu.Unlock()
	defer f.mu.Lock()
	time.Sleep(d)
	synctest.Wait()
}

func (f *fixture) get(class time.Duration, want error) *session {
	f.t.Helper()
	f.mu.Unlock()
	defer f.mu.Lock()
	s, err := f.Get(f.t.Context(), class)
	if !errors.Is(err, want) {
		f.t.Fatalf("Get: %v, want %v", err, want)
	}
	return s
}

func (f *fixture) wantDestroyed(ids ...string) {
	f.t.Helper()
	if !slices.Equal(f.destroyed, ids) {
		f.t.Errorf("destroyed %q, want %q", f.destroyed, ids)
	}
}

func attached(s *session) *member {
	m := &member{Ticket: "ticket" + s.ID}
	m.Attach(s)
	return m
}

func TestCallersShareOneCreation(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		ctx, cancel := context.WithTimeout(t.Context(), latency/2)
		defer cancel()
		go func() {
			if _, err := f.Get(ctx, ttl); !errors.Is(err, driver.ErrNotApplied) || !errors.Is(err, context.DeadlineExceeded) {
				t.Errorf("the caller that left got %v", err)
			}
		}()
		f.sleep(0)
		if s := f.get(ttl, nil); f.created != 1 || f.Lookup(s.ID) != s || f.get(2*ttl, nil) == s {
			t.Errorf("%d sessions, want one per class", f.created)
		}
	})
}

func TestFailedCreationIsDestroyed(t *testing.T) {
	run(t, func(_ *testing.T, f *fixture) {
		f.createErr = errStore
		f.get(ttl, driver.ErrNotApplied)
		f.createErr = nil
		f.get(ttl, nil)
		f.sleep(latency)
		f.wantDestroyed("1")
	})
}

func TestRenewalTiming(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		s := f.get(ttl, nil)
		for _, step := range []struct {
			after, age time.Duration
			renewals   int
		}{{ttl, 2 * latency, 4}, {ttl / 8, latency, 5}} {
			f.sleep(step.after)
			s.RenewSoon()
			f.sleep(latency)
			if age := s.Age(time.Now()); f.renewals != step.renewals || age != step.age {
				t.Errorf("%d renewals and age %v, want %+v", f.renewals, age, step)
			}
		}
	})
}

func TestUnrenewedSessionIsReplaced(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		old := f.get(ttl, nil)
		m := attached(old)
		f.renewErr = errStore
		f.sleep(ttl / 2)
		if m.Lasts(0) || f.get(ttl, nil) == old || f.renewals < 5 {
			t.Errorf("not replaced after %d failed renewals", f.renewals)
		}
		f.renewErr = nil
		if f.sleep(ttl / 10); !m.Lasts(ttl) {
			t.Error("the replaced session is not renewed")
		}
		m.Attach(nil)
		f.sleep(2 * ttl)
		f.wantDestroyed("1")
		f.sleep(minIdle)
		f.wantDestroyed("1", "2")
	})
}

func TestGoneSessionLosesItsTickets(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		s := f.get(ttl, nil)
		attached(s)
		attached(f.get(time.Hour, nil))
		f.renewErr = ErrGone
		f.sleep(ttl / 4)
		if !s.Ended() || s.Context().Err() == nil || f.Lookup(s.ID) != nil {
			t.Error("the session has not ended")
		}
		if f.End(s); !slices.Equal(f.lost, []string{"ticket1"}) {
			t.Errorf("lost %q", f.lost)
		}
	})
}

func TestUncertainMove(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		from, to := f.get(time.Hour, nil), f.get(ttl, nil)
		m := attached(from)
		m.MayMoveTo(to)
		f.sleep(5 * minIdle)
		f.wantDestroyed()
		if got, age := m.Term(time.Now()); got != ttl || age != to.Age(time.Now()) || m.Lasts(time.Hour) || !m.Lasts(ttl) {
			t.Errorf("TTL %v and age %v, want those of the session that expires first", got, age)
		}
		if f.End(to); len(f.lost) != 1 || m.Lasts(0) || !m.Moving() {
			t.Error("the ticket is relied on after its target has ended")
		}
		if m.Attach(from); m.Moving() || !m.Lasts(time.Hour) {
			t.Error("Attach did not resolve the move")
		}
	})
}

func TestPending(t *testing.T) {
	run(t, func(t *testing.T, f *fixture) {
		a, b := f.get(ttl, nil), f.get(time.Hour, nil)
		var p Pending[struct{}, string]
		a.ObserveGuard(5)
		p.Add(a)
		p.Add(b)
		f.End(b)
		if p.Resolve(a, 5); !slices.Equal(p.Sessions(), []*session{a}) {
			t.Error("want only the request that compares the current guard")
		}
		if p.CutOff(a) {
			t.Error("the request counts as cut off before a rewrite")
		}
		a.ObserveGuard(6)
		if !p.CutOff(a) {
			t.Error("another ticket's rewrite did not cut the request off")
		}
		if p.Resolve(a, 6); p.Any() || a.Guard != 6 {
			t.Error("a rewrite did not resolve the request")
		}
	})
}

func TestCloseKeepsSessionsWithTickets(t *testing.T) {
	run(t, func(_ *testing.T, f *fixture) {
		attached(f.get(ttl, nil))
		f.get(time.Hour, nil)
		f.close()
		f.wantDestroyed("2")
		f.get(ttl, driver.ErrClosed)
	})
}

func TestClass(t *testing.T) {
	const s = time.Second
	for in, want := range map[time.Duration]time.Duration{0: s, s + 1: 2 * s, 20 * s: 20 * s, 21 * s: 25 * s, 241 * s: 300 * s} {
		if got := Class(in, 4, []time.Duration{time.Minute, 5 * s}); got != want {
			t.Errorf("Class(%v) = %v, want %v", in, got, want)
		}
	}
}
