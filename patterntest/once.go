package patterntest

import (
	"context"
	"errors"
	"sync/atomic"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
)

var onceCases = []testCase{
	{"OneRunPerTick", runOnce},
	{"HoldOutlastsRun", holdTick},
}

func onces(t *testing.T, cfg *Config) { runCases(t, cfg, onceCases) }

// once returns a Once on a new client.
func (s *stage) once(minHold time.Duration) *dlm.Once {
	s.Helper()
	o, err := dlm.NewOnce(s.open(nil).OptionsManager, "job", minHold)
	if err != nil {
		s.Fatal(err)
	}
	return o
}

// runOnce checks that exactly one node runs each tick, including nodes that arrive
// after the run.
func runOnce(s *stage) {
	var nodes [5]*dlm.Once
	for i := range nodes {
		nodes[i] = s.once(time.Hour)
	}
	planned := time.Now()
	for range 3 {
		planned = planned.Add(time.Second)
		tick := dlm.TickAt(planned)
		var runs atomic.Int64
		// On a quorum, simultaneous claims may all be refused. A lone one is not.
		for _, callers := range [][]*dlm.Once{nodes[:], nodes[:], nodes[:1]} {
			answers := make(chan error)
			for _, o := range callers {
				s.workers.Go(func() {
					answers <- o.Do(s.ctx, tick, func(context.Context) error {
						runs.Add(1)
						return nil
					})
				})
			}
			for range callers {
				if err := <-answers; err != nil && !errors.Is(err, dlm.ErrHeld) {
					s.Error(err)
				}
			}
		}
		if n := runs.Load(); n != 1 {
			s.Fatalf("the tick ran %d times, want once", n)
		}
	}
}

// holdTick checks that a finished run keeps the tick for the minimum hold.
func holdTick(s *stage) {
	const minHold = 2 * time.Second
	a, b := s.once(minHold), s.once(minHold)
	first := s.runTick(a)
	if s.virtual {
		time.Sleep(minHold - time.Nanosecond)
		if _, err := b.Claim(s.ctx, ""); !errors.Is(err, dlm.ErrHeld) {
			s.Fatalf("Claim just before the end of the minimum hold: %v, want ErrHeld", err)
		}
		time.Sleep(time.Nanosecond)
		synctest.Wait()
	}
	second := s.runTick(b)
	held := second.Lock().AcquiredAt.Sub(first.Lock().AcquiredAt)
	if held < minHold && !errors.Is(first.Lock().Err(), dlm.ErrLost) {
		s.Errorf("held for %v, want at least %v", held, minHold)
	}
	if s.virtual && held != minHold {
		s.Errorf("the tick was held for %v, want exactly %v", held, minHold)
	}
	if err := a.Wait(s.ctx); err != nil {
		s.Error(err)
	}
}

// runTick polls until it has claimed the tick, and then ends its run.
func (s *stage) runTick(o *dlm.Once) *dlm.Claim {
	s.Helper()
	for {
		claim, err := o.Claim(s.ctx, "")
		if err == nil {
			err = claim.End(s.ctx)
		}
		if err == nil {
			return claim
		}
		if !errors.Is(err, dlm.ErrHeld) || s.ctx.Err() != nil {
			s.Fatal(err)
		}
		time.Sleep(10 * time.Millisecond)
	}
}
