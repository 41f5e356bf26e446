package dlm_test

import (
	"context"
	"errors"
	"fmt"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/locktest"
)

type lockedFunc = func(context.Context) error

// lockedCalls are the calls that run a function under a lock. Each uses the key "job@".
var lockedCalls = map[string]func(context.Context, *locktest.Manager, lockedFunc) error{
	"WithDistributedLock": func(ctx context.Context, m *locktest.Manager, fn lockedFunc) error {
		return dlm.WithDistributedLock(ctx, m, "job@", time.Minute, fn)
	},
	"WithDistributedLockOptions": func(ctx context.Context, m *locktest.Manager, fn lockedFunc) error {
		return dlm.WithDistributedLockOptions(ctx, m, "job@", time.Minute, &dlm.AcquireOptions{NoWait: true}, fn)
	},
	"Once": func(ctx context.Context, m *locktest.Manager, fn lockedFunc) error {
		once, err := dlm.NewOnce(m, "job", 30*time.Second)
		if err != nil {
			panic(err)
		}
		return once.Do(ctx, "", fn)
	},
	"Takeover": func(ctx context.Context, m *locktest.Manager, fn lockedFunc) error {
		takeover, err := dlm.NewTakeover(m, "job", time.Hour, nil)
		if err != nil {
			panic(err)
		}
		return takeover.Do(ctx, "", fn)
	},
	"Lead": func(ctx context.Context, m *locktest.Manager, fn lockedFunc) error {
		election, err := dlm.NewLeaderElection(m, "job@", "node", nil)
		if err != nil {
			panic(err)
		}
		return election.Lead(ctx, func(ctx context.Context, _ int64) error { return fn(ctx) })
	},
}

// outcomeScene is what a case of TestOutcomeOf can act on.
type outcomeScene struct {
	t        *testing.T
	m, other *locktest.Manager
	cancel   context.CancelCauseFunc
}

func (s outcomeScene) hold(key string) {
	if _, err := s.other.TryLock(s.t.Context(), key, time.Minute); err != nil {
		s.t.Fatal(err)
	}
}

// loseInner returns the result of another call, whose lock is lost.
func (s outcomeScene) loseInner() error {
	return dlm.WithDistributedLock(s.t.Context(), s.other, "inner", time.Minute, func(context.Context) error { return s.other.Lose("inner") })
}

func TestOutcomeOf(t *testing.T) {
	errDown, errWork := errors.New("the store is down"), errors.New("the work failed")
	// Callers conclude from these that nothing has happened.
	noEffect := []error{dlm.ErrNotApplied, dlm.ErrInvalid, dlm.ErrHeld, context.DeadlineExceeded}
	const ending = locktest.Release | locktest.Extend
	cases := map[string]struct {
		before       func(outcomeScene)
		fn           func(outcomeScene) error
		want         dlm.Outcome
		succeeds     bool
		match, avoid []error
		// A Takeover tries to mark its tick as finished until the lock expires.
		outlastsMark bool
	}{
		"success": {fn: func(outcomeScene) error { return nil }, want: dlm.OutcomeRan, succeeds: true},
		"held":    {before: func(s outcomeScene) { s.hold("job@") }, want: dlm.OutcomeNotRun},
		"store down at first": {
			before: func(s outcomeScene) { s.m.Fail(locktest.All, errDown) },
			want:   dlm.OutcomeNotRun,
		},
		"canceled with the result of another call": {
			before: func(s outcomeScene) { s.cancel(s.loseInner()) },
			want:   dlm.OutcomeNotRun,
		},
		"function fails": {fn: func(outcomeScene) error { return errWork }, want: dlm.OutcomeRan, match: []error{errWork}},
		"release refused": {
			fn:   func(s outcomeScene) error { s.m.Fail(ending, errDown); return nil },
			want: dlm.OutcomeRan, match: []error{errDown}, avoid: noEffect, outlastsMark: true,
		},
		"release denied": {
			fn:   func(s outcomeScene) error { s.m.Fail(ending, dlm.ErrInvalid); return nil },
			want: dlm.OutcomeRan, avoid: noEffect,
		},
		"release without a response": {
			fn: func(s outcomeScene) error {
				s.m.Delay(locktest.Release, time.Hour)
				s.m.Fail(locktest.Extend, errDown)
				return nil
			},
			want: dlm.OutcomeRan, avoid: noEffect, outlastsMark: true,
		},
		"function and release fail": {
			fn:   func(s outcomeScene) error { s.m.Fail(ending, errDown); return errWork },
			want: dlm.OutcomeRan, match: []error{errWork, errDown}, avoid: noEffect, outlastsMark: true,
		},
		"lost": {
			fn:   func(s outcomeScene) error { return s.m.Lose("job@") },
			want: dlm.OutcomeRanUnprotected, match: []error{dlm.ErrLost}, avoid: noEffect,
		},
		"expired": {
			fn:   func(s outcomeScene) error { s.m.Fail(locktest.All, errDown); time.Sleep(2 * time.Minute); return nil },
			want: dlm.OutcomeRanUnprotected, match: []error{dlm.ErrLost}, avoid: noEffect,
		},
		"inner lock held": {
			before: func(s outcomeScene) { s.hold("inner") },
			fn: func(s outcomeScene) error {
				opts := &dlm.AcquireOptions{NoWait: true}
				return dlm.WithDistributedLockOptions(s.t.Context(), s.m, "inner", time.Minute, opts, func(context.Context) error { return nil })
			},
			want: dlm.OutcomeRan, match: []error{dlm.ErrHeld},
		},
		"inner lock lost": {fn: outcomeScene.loseInner, want: dlm.OutcomeRan, match: []error{dlm.ErrLost}},
	}
	for callName, call := range lockedCalls {
		for name, c := range cases {
			if callName == "Takeover" && c.outlastsMark {
				c.want, c.match = dlm.OutcomeRanUnprotected, []error{dlm.ErrLost}
			}
			t.Run(callName+"/"+name, func(t *testing.T) {
				synctest.Test(t, func(t *testing.T) {
					ctx, stop := context.WithTimeout(t.Context(), 10*time.Minute)
					defer stop()
					ctx, cancel := context.WithCancelCause(ctx)
					defer cancel(nil)
					store := locktest.NewStore()
					s := outcomeScene{t: t, m: store.New(t, nil), other: store.New(t, nil), cancel: cancel}
					defer s.m.Heal()
					if c.before != nil {
						c.before(s)
					}
					ran := false
					err := call(ctx, s.m, func(context.Context) error {
						ran = true
						time.Sleep(31 * time.Second) // beyond the minimum hold, so that Once releases
						return c.fn(s)
					})
					if ran != (c.want != dlm.OutcomeNotRun) || (err == nil) != c.succeeds {
						t.Fatalf("ran is %v, and the error is %v", ran, err)
					}
					if err != nil {
						err = fmt.Errorf("wrapped by the caller: %w", err)
					}
					if got := dlm.OutcomeOf(err); got != c.want {
						t.Errorf("the outcome is %q, want %q: %v", got, c.want, err)
					}
					for _, target := range c.match {
						if !errors.Is(err, target) {
							t.Errorf("%v does not match %v", err, target)
						}
					}
					for _, target := range c.avoid {
						if errors.Is(err, target) {
							t.Errorf("%v matches %v", err, target)
						}
					}
				})
			})
		}
	}
}

func TestFailedReleaseKeepsItsDetails(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		m := locktest.New(t, nil)
		defer m.Heal()
		err := dlm.WithDistributedLock(t.Context(), m, "k", time.Minute, func(context.Context) error {
			m.DropResponses(locktest.Release)
			return nil
		})
		if op, ok := errors.AsType[*dlm.Error](err); !ok || op.Op != "release" || !errors.Is(err, dlm.ErrIndeterminate) {
			t.Errorf("got %v, want an indeterminate release", err)
		}
	})
}
