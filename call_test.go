package dlm

import (
	"context"
	"errors"
	"math/rand/v2"
	"testing"
	"testing/synctest"
	"time"
)

// The context of a call ends in time, with the right error, and so do those that a
// backend derives from it.
func TestStoreCallEnds(t *testing.T) {
	type key struct{}
	for _, tt := range []struct {
		name  string
		end   func(s *storeCalls, c *storeCall, cancel context.CancelCauseFunc)
		limit time.Duration // of the caller's context; 0 means none
		after time.Duration
		want  error
	}{
		{name: "its time is up", after: 5 * time.Second, want: context.DeadlineExceeded},
		{name: "the caller's time is up", limit: time.Second, after: time.Second, want: context.DeadlineExceeded},
		{name: "the caller has more time", limit: time.Minute, after: 5 * time.Second, want: context.DeadlineExceeded},
		{
			name: "the caller gives up", want: context.Canceled,
			end: func(_ *storeCalls, _ *storeCall, cancel context.CancelCauseFunc) { cancel(ErrInvalid) },
		},
		{
			name: "the manager closes", want: context.Canceled,
			end: func(s *storeCalls, _ *storeCall, _ context.CancelCauseFunc) { s.close() },
		},
		{
			name: "the call is over", want: context.Canceled,
			end: func(s *storeCalls, c *storeCall, _ context.CancelCauseFunc) { s.finish(c) },
		},
	} {
		t.Run(tt.name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				s := &storeCalls{timeout: 5 * time.Second}
				ctx, cancel := context.WithCancelCause(context.WithValue(t.Context(), key{}, "value"))
				defer cancel(nil)
				if tt.limit > 0 {
					var stop context.CancelFunc
					ctx, stop = context.WithTimeout(ctx, tt.limit)
					defer stop()
				}
				began := time.Now()
				c := s.begin(ctx)
				defer s.finish(c)
				child, stop := context.WithTimeout(c, time.Hour)
				defer stop()
				if d, ok := c.Deadline(); tt.after > 0 && (!ok || d.Sub(began) != tt.after) {
					t.Errorf("the deadline is after %v, want %v", d.Sub(began), tt.after)
				}
				if c.Value(key{}) != "value" {
					t.Error("the caller's value is not there")
				}
				if err := errors.Join(c.Err(), child.Err()); err != nil {
					t.Fatalf("ended at once: %v", err)
				}
				if tt.end != nil {
					tt.end(s, c, cancel)
				}
				<-child.Done()
				<-c.Done()
				if took := time.Since(began); took != tt.after {
					t.Errorf("ended after %v, want %v", took, tt.after)
				}
				for what, ctx := range map[string]context.Context{"call": c, "child": child} {
					if err, cause := ctx.Err(), context.Cause(ctx); !errors.Is(err, tt.want) || !errors.Is(cause, tt.want) || errors.Is(cause, ErrInvalid) {
						t.Errorf("the %s ended with %v, because of %v, want %v", what, err, cause, tt.want)
					}
				}
			})
		})
	}
}

// A call that begins too late has ended already.
func TestStoreCallTooLate(t *testing.T) {
	closed := &storeCalls{timeout: time.Second}
	closed.close()
	ended, cancel := context.WithCancel(t.Context())
	cancel()
	for name, begin := range map[string]func() (*storeCalls, *storeCall){
		"the manager has closed": func() (*storeCalls, *storeCall) { return closed, closed.begin(t.Context()) },
		"the caller has given up": func() (*storeCalls, *storeCall) {
			s := &storeCalls{timeout: time.Hour}
			return s, s.begin(ended)
		},
	} {
		t.Run(name, func(t *testing.T) {
			s, c := begin()
			defer s.finish(c)
			child, stop := context.WithCancel(c)
			defer stop()
			<-child.Done()
			if !errors.Is(c.Err(), context.Canceled) || !errors.Is(child.Err(), context.Canceled) {
				t.Errorf("ended with %v, a child with %v, want %v", c.Err(), child.Err(), context.Canceled)
			}
		})
	}
}

// Each of many calls has its own time, in whatever order they begin and end.
func TestStoreCallsInAnyOrder(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		const timeout = time.Second
		s := &storeCalls{timeout: timeout}
		done := make(chan struct{})
		const workers, rounds = 20, 50
		for worker := range workers {
			go func() {
				rnd := rand.New(rand.NewPCG(uint64(worker), 0))
				for range rounds {
					c := s.begin(t.Context())
					began := time.Now()
					select {
					case <-c.Done():
						if took := time.Since(began); took != timeout {
							t.Errorf("ended after %v, want %v", took, timeout)
						}
					case <-time.After(time.Duration(rnd.Int64N(int64(2 * timeout)))):
						if took := time.Since(began); took > timeout {
							t.Errorf("goes on after %v", took)
						}
					}
					s.finish(c)
				}
				done <- struct{}{}
			}()
		}
		for range workers {
			<-done
		}
		if s.first != nil || s.last != nil {
			t.Error("calls are left")
		}
	})
}
