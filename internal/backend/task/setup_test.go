package task

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"
)

// callUntilReady waits as a manager does, with one timeout for each call.
func callUntilReady(t *testing.T, work func(ctx context.Context, run int32) error) (took time.Duration, runs int32, err error) {
	tasks, start := NewGroup(), time.Now()
	defer tasks.Wait()
	defer tasks.Stop()
	var started atomic.Int32
	s := NewSetup(tasks, func(ctx context.Context) error { return work(ctx, started.Add(1)) })
	for range 10 {
		ctx, cancel := context.WithTimeout(t.Context(), 5*time.Second)
		err = s.Wait(ctx, context.Context.Err)
		cancel()
		if !errors.Is(err, context.DeadlineExceeded) {
			break
		}
	}
	return time.Since(start), started.Load(), err
}

func TestSetup(t *testing.T) {
	errRefused := errors.New("refused")
	// firstRun makes the first run take d and return err. Later runs succeed at once.
	firstRun := func(d time.Duration, err error) func(context.Context, int32) error {
		return func(ctx context.Context, run int32) error {
			if run > 1 {
				return nil
			}
			return errors.Join(Sleep(ctx, d), err)
		}
	}
	for name, c := range map[string]struct {
		work func(context.Context, int32) error
		took time.Duration
		runs int32
		err  error
	}{
		"a run outlasts its caller":      {firstRun(7*time.Second, nil), 7 * time.Second, 1, nil},
		"a stuck run is overtaken":       {firstRun(time.Hour, nil), 10 * time.Second, 2, nil},
		"a failure is reported":          {firstRun(time.Second, errRefused), time.Second, 1, errRefused},
		"an earlier run's failure isn't": {firstRun(7*time.Second, errRefused), 7 * time.Second, 2, nil},
	} {
		t.Run(name, func(t *testing.T) {
			synctest.Test(t, func(t *testing.T) {
				took, runs, err := callUntilReady(t, c.work)
				if took != c.took || runs != c.runs || !errors.Is(err, c.err) {
					t.Errorf("%v after %v and %d runs, want %v after %v and %d", err, took, runs, c.err, c.took, c.runs)
				}
			})
		})
	}
}
