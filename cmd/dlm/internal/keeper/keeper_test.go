package keeper

import (
	"context"
	"errors"
	"net"
	"sync"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/backend/task"
	"github.com/go-dlm/dlm/memlock"
)

const ttl = 30 * time.Second

// scene is a keeper on an in-memory store and listener.
type scene struct {
	*dlm.Lock
	t        *testing.T
	end      context.CancelCauseFunc
	conns    chan net.Conn
	renewed  chan struct{}
	released chan time.Time

	mu   sync.Mutex
	down bool // Extend fails
}

func newScene(t *testing.T) *scene {
	s := &scene{t: t, conns: make(chan net.Conn), renewed: make(chan struct{}, 1), released: make(chan time.Time, 1)}
	backend, err := memlock.New(memlock.NewStore(), nil)
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { backend.Close() })
	m, err := dlm.NewManager(backend, &dlm.LockConfig{Observer: s})
	if err != nil {
		t.Fatal(err)
	}
	t.Cleanup(func() { m.Close(context.Background()) })
	if s.Lock, err = m.Acquire(t.Context(), "k", ttl, nil); err != nil {
		t.Fatal(err)
	}
	var ctx context.Context
	ctx, s.end = context.WithCancelCause(t.Context())
	go Serve(ctx, s, Config{Lock: s, TTL: ttl, Renewed: s.renewed, Release: func() error {
		s.released <- time.Now()
		return s.Release(context.Background())
	}})
	return s
}

func (s *scene) Observe(e dlm.Event) {
	if e.Kind == dlm.EventExtended {
		task.Signal(s.renewed)
	}
}

func (s *scene) setDown(down bool) {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.down = down
}

func (s *scene) Extend(ctx context.Context, ttl time.Duration) error {
	s.mu.Lock()
	down := s.down
	s.mu.Unlock()
	if down {
		return dlm.ErrNotApplied
	}
	return s.Lock.Extend(ctx, ttl)
}

func (s *scene) Accept() (net.Conn, error) {
	if conn, ok := <-s.conns; ok {
		return conn, nil
	}
	return nil, net.ErrClosed
}

func (s *scene) Addr() net.Addr { return nil }

func (s *scene) Close() error {
	close(s.conns)
	return nil
}

// dial returns a client whose connection the keeper accepts after the delay.
func (s *scene) dial(delay time.Duration) *Client {
	ours, theirs := net.Pipe()
	c := newClient(ours, time.Now(), ttl)
	s.t.Cleanup(c.Close)
	time.Sleep(delay)
	s.conns <- theirs
	return c
}

func (s *scene) attach(delay time.Duration) *Client {
	c := s.dial(delay)
	if err := c.Attach(s.t.Context()); err != nil {
		s.t.Fatal(err)
	}
	return c
}

func TestClientDeadlineIsNeverLate(t *testing.T) {
	for _, delay := range []time.Duration{0, 3 * time.Second} {
		synctest.Test(t, func(t *testing.T) {
			s := newScene(t)
			c := s.attach(delay)
			time.Sleep(10 * ttl)
			synctest.Wait()
			if early := s.Deadline().Sub(c.Deadline()); early != delay || c.Err() != nil {
				t.Errorf("the client's deadline is %v early, want %v; error %v", early, delay, c.Err())
			}
		})
	}
}

func TestReleaseWaitsForAttachedClients(t *testing.T) {
	for _, cleanup := range []time.Duration{0, 12 * time.Second, time.Hour} {
		synctest.Test(t, func(t *testing.T) {
			s := newScene(t)
			c := s.attach(0)
			began := time.Now()
			s.end(errors.New("cancelled"))
			if reason := <-c.Stop(); reason != "cancelled" {
				t.Errorf("the reason is %q", reason)
			}
			if cleanup > 0 && !errors.Is(s.dial(0).Attach(t.Context()), dlm.ErrLost) {
				t.Error("another command can start")
			}
			select {
			case <-time.After(cleanup):
			case <-c.Done():
			}
			c.Close()
			if got, want := (<-s.released).Sub(began), min(cleanup, 20*time.Second); got != want {
				t.Errorf("released after %v, want %v", got, want)
			}
		})
	}
}

func TestReleaseWaitsForTheDeadlineOfASilentClient(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		c := s.attach(0)
		s.end(nil)
		<-c.Done()
		if at := <-s.released; at.Before(c.Deadline()) {
			t.Errorf("released %v before the client's deadline", c.Deadline().Sub(at))
		}
	})
}

func TestRenewOutlastsAnOutage(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s := newScene(t)
		s.setDown(true)
		time.AfterFunc(8*time.Second-time.Millisecond, func() { s.setDown(false) })
		began := time.Now()
		if err := s.dial(0).Renew(t.Context()); err != nil || time.Since(began) != 8*time.Second {
			t.Errorf("got %v after %v", err, time.Since(began))
		}
	})
}
