package batch_test

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strings"
	"sync/atomic"
	"testing"
	"testing/synctest"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/batch"
)

type manyFunc = func(context.Context, []string) ([]string, error)

type pending struct {
	cancel context.CancelFunc
	res    string
	err    error
}

// queued returns a sender with calls a, b and c queued behind a request in
// flight. flush completes that request.
func queued(t *testing.T, many manyFunc) (s *batch.Sender[string, string], calls []*pending, flush func()) {
	respond := make(chan struct{})
	s = batch.New(batch.Config[string, string]{
		Package: "test", MaxCalls: 10, MaxInFlight: 1, Many: many,
		One: func(_ context.Context, req string) (string, error) {
			<-respond
			return "alone " + req, nil
		},
	})
	t.Cleanup(func() { s.Close(); s.Wait() })
	for _, key := range []string{"first", "a", "b", "c"} {
		ctx, cancel := context.WithCancel(t.Context())
		p := &pending{cancel: func() { cancel(); synctest.Wait() }}
		go func() { p.res, p.err = s.Do(ctx, key, key) }()
		synctest.Wait()
		calls = append(calls, p)
	}
	return s, calls[1:], func() { close(respond); synctest.Wait() }
}

func TestCallsThatGoAloneStayInTheWindow(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent atomic.Int32
		respond := make(chan struct{})
		defer close(respond)
		s := batch.New(batch.Config[string, string]{
			MaxCalls: 10, MaxInFlight: 1,
			One: func(context.Context, string) (string, error) {
				sent.Add(1)
				<-respond
				return "", nil
			},
		})
		defer s.Close()
		call := func(key string) {
			go func() { _, _ = s.Do(t.Context(), key, key) }()
			synctest.Wait()
		}
		call("first")
		call("queued")
		respond <- struct{}{}
		synctest.Wait()
		call("third")
		if n := sent.Load(); n != 2 {
			t.Errorf("%d calls were sent, want the third to wait", n)
		}
	})
}

func TestResults(t *testing.T) {
	for want, many := range map[string]manyFunc{
		"b <nil>":                func(_ context.Context, reqs []string) ([]string, error) { return reqs, nil },
		"alone b <nil>":          func(context.Context, []string) ([]string, error) { return nil, batch.ErrSendAlone },
		"reset":                  func(context.Context, []string) ([]string, error) { return nil, errors.New("reset") },
		"0 results for 3 calls":  func(context.Context, []string) ([]string, error) { return nil, nil },
		"the client panicked: x": func(context.Context, []string) ([]string, error) { panic("x") },
	} {
		synctest.Test(t, func(t *testing.T) {
			_, calls, flush := queued(t, many)
			flush()
			got := strings.TrimSpace(fmt.Sprintln(calls[1].res, calls[1].err))
			if strings.TrimPrefix(got, "test: ") != want {
				t.Errorf("got %q, want %q", got, want)
			}
		})
	}
}

func TestCancellation(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		var sent []string
		var request context.Context
		_, calls, flush := queued(t, func(ctx context.Context, reqs []string) ([]string, error) {
			sent, request = reqs, ctx
			<-ctx.Done()
			return nil, ctx.Err()
		})
		calls[0].cancel()
		flush()
		if !errors.Is(calls[0].err, driver.ErrNotApplied) || !slices.Equal(sent, []string{"b", "c"}) {
			t.Fatalf("cancelled while queued: %v, and %v were sent", calls[0].err, sent)
		}
		calls[1].cancel()
		if err := calls[1].err; !errors.Is(err, context.Canceled) || errors.Is(err, driver.ErrNotApplied) || request.Err() != nil {
			t.Fatalf("cancelled in flight: %v, request: %v", err, request.Err())
		}
		calls[2].cancel()
		if request.Err() == nil {
			t.Fatal("the request outlives its last caller")
		}
	})
}

func TestClose(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		s, calls, flush := queued(t, nil)
		s.Close()
		flush()
		if _, err := s.Do(t.Context(), "d", "d"); !errors.Is(err, driver.ErrClosed) || !errors.Is(calls[0].err, driver.ErrClosed) {
			t.Errorf("queued call: %v, later call: %v", calls[0].err, err)
		}
	})
}
