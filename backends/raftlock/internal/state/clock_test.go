package state

import (
	"errors"
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
)

func TestClockContinuesFromTheLastEntry(t *testing.T) {
	s := newStepper()
	s.at = time.Minute
	s.apply()
	elected := time.Unix(1e9, 0)
	clock := s.NewClock(7, elected)
	for _, since := range []time.Duration{0, time.Nanosecond, 1000 * time.Hour} {
		if e := clock.Stamp(elected.Add(since), roomyLimits, nil); e.Time != time.Minute+since || e.Term != 7 {
			t.Errorf("%v after the election: time %v in term %d, want %v in term 7", since, e.Time, e.Term, time.Minute+since)
		}
	}
}

func TestLogTimeNeverGoesBack(t *testing.T) {
	s := newStepper()
	s.at = time.Minute
	s.apply()
	s.at = 0
	s.want(t, acquireOp("k", "a"), nil)
	s.at = time.Minute + time.Hour - time.Nanosecond
	s.want(t, acquireOp("k", "b"), driver.ErrHeld)
	s.at += time.Nanosecond
	s.want(t, acquireOp("k", "b"), nil)
}

// A leader that was deposed and elected again must not use its old clock.
func TestEntryOfAnEarlierTermHasNoEffect(t *testing.T) {
	s := newStepper()
	s.want(t, acquireOp("k", "a"), nil)
	stale := &Entry{Term: 1, Time: 2 * time.Hour, Limits: roomyLimits, Ops: []Op{acquireOp("k", "b")}}
	if out := s.Apply(s.index+1, 3, stale); !errors.Is(out.Err, ErrStaleTerm) {
		t.Errorf("got %+v, want %v", out, ErrStaleTerm)
	}
	s.want(t, acquireOp("k", "c"), driver.ErrHeld)
}

func TestRestorePausesGrantsForItsDelay(t *testing.T) {
	for _, kind := range []Kind{Initialize, Restore} {
		s := newStepper()
		s.at = time.Minute
		s.want(t, Op{Kind: kind, Token: 100, Request: driver.Request{TTL: time.Hour}}, nil)
		s.at += time.Hour - time.Nanosecond
		for _, op := range []Op{acquireOp("k", "a"), permitOp("p", "a", 2, 0), acquireAllOp("a", "x", "y")} {
			s.want(t, op, ErrRestoring)
		}
		s.at += time.Nanosecond
		if token := s.want(t, acquireOp("k", "a"), nil).Leases[0].Token; token != 101 {
			t.Errorf("kind %v: the first token is %d, want 101", kind, token)
		}
	}
}
