package stop_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
)

func newEnforcer() *stop.Enforcer {
	e := stop.NewEnforcer()
	e.Reschedule(schedule(20*sec, 28*sec, 29*sec))
	return e
}

var (
	killOnly    = stop.Action{Kill: true, Next: stop.Never}
	termAndKill = stop.Action{Term: true, Kill: true, Next: stop.Never}
)

// wantTerm checks that SIGTERM is due exactly at term, and only once.
func wantTerm(t *testing.T, e *stop.Enforcer, term, kill time.Duration) {
	t.Helper()
	want(t, "before SIGTERM", e.Advance(at(term-1)), stop.Action{Next: at(term)})
	want(t, "at SIGTERM", e.Advance(at(term)), stop.Action{Term: true, Next: at(kill)})
	want(t, "after SIGTERM", e.Advance(at(term)), stop.Action{Next: at(kill)})
}

// wantKill checks that SIGKILL is due exactly from kill on.
func wantKill(t *testing.T, e *stop.Enforcer, kill time.Duration) {
	t.Helper()
	want(t, "before SIGKILL", e.Advance(at(kill-1)), stop.Action{Next: at(kill)})
	want(t, "at SIGKILL", e.Advance(at(kill)), killOnly)
	want(t, "after SIGKILL", e.Advance(at(kill+1)), killOnly)
}

func TestSignalsAreDueOnSchedule(t *testing.T) {
	e := newEnforcer()
	wantTerm(t, e, 20*sec, 28*sec)
	wantKill(t, e, 28*sec)
}

func TestAllowsStart(t *testing.T) {
	want(t, "without a schedule", stop.NewEnforcer().AllowsStart(at(0)), false)
	want(t, "before SIGTERM", newEnforcer().AllowsStart(at(20*sec-1)), true)
	want(t, "at SIGTERM", newEnforcer().AllowsStart(at(20*sec)), false)
	want(t, "at an earlier SIGKILL", schedule(2*sec, sec, sec).AllowsStart(at(sec)), false)
}

func TestUndisturbed(t *testing.T) {
	want(t, "before SIGTERM", newEnforcer().Undisturbed(at(20*sec-1)), true)
	want(t, "when SIGTERM is due", newEnforcer().Undisturbed(at(20*sec)), false)
	for name, disturb := range map[string]func(*stop.Enforcer){
		"after a signal": (*stop.Enforcer).Interrupted,
		"without dlm":    (*stop.Enforcer).PlannerDied,
		"after SIGTERM":  func(e *stop.Enforcer) { e.Advance(at(20 * sec)) },
	} {
		e := newEnforcer()
		disturb(e)
		want(t, name, e.Undisturbed(at(sec)), false)
	}
}

func TestNewScheduleReplacesOneThatWasNotActedOn(t *testing.T) {
	e := newEnforcer()
	e.Reschedule(schedule(50*sec, 58*sec, 59*sec))
	wantTerm(t, e, 50*sec, 58*sec)
}

func TestStopIsNeverDelayed(t *testing.T) {
	e := newEnforcer()
	wantTerm(t, e, 20*sec, 28*sec)
	e.Reschedule(schedule(50*sec, 58*sec, 59*sec))
	want(t, "after a renewal", e.Advance(at(21*sec)), stop.Action{Next: at(28 * sec)})
	e.Reschedule(schedule(22*sec, 23*sec, 24*sec))
	e.Reschedule(schedule(50*sec, 58*sec, 59*sec))
	wantKill(t, e, 23*sec)
}

func TestResumeAfterSIGKILLWasDue(t *testing.T) {
	want(t, "action", newEnforcer().Advance(at(time.Hour)), termAndKill)
}

func TestSIGKILLBeforeSIGTERM(t *testing.T) {
	e := stop.NewEnforcer()
	e.Reschedule(schedule(2*sec, sec, 3*sec))
	want(t, "before", e.Advance(at(sec-1)), stop.Action{Next: at(sec)})
	want(t, "at SIGKILL", e.Advance(at(sec)), termAndKill)
}

func TestPlannerDied(t *testing.T) {
	e := newEnforcer()
	e.PlannerDied()
	want(t, "action", e.Advance(at(0)), killOnly)
}

func TestLeftovers(t *testing.T) {
	e := newEnforcer()
	e.Exited(at(5*sec), 8*sec)
	e.Reschedule(schedule(50*sec, 58*sec, 59*sec))
	wantTerm(t, e, 6*sec, 14*sec)
	wantKill(t, e, 14*sec)
}

func TestLeftoversDoNotOutliveTheLock(t *testing.T) {
	e := newEnforcer()
	e.Exited(at(19500*ms), 8*sec)
	wantTerm(t, e, 20*sec, 28*sec)
	wantKill(t, e, 28*sec)
}

func TestLeftoversBenefitFromARenewal(t *testing.T) {
	e := newEnforcer()
	e.Exited(at(19500*ms), 8*sec)
	e.Reschedule(schedule(50*sec, 58*sec, 59*sec))
	wantTerm(t, e, 20500*ms, 28500*ms)
}

func TestInterruptHurriesOnlyLeftovers(t *testing.T) {
	e := newEnforcer()
	e.Interrupted()
	want(t, "while the command runs", e.Advance(at(sec)), stop.Action{Next: at(20 * sec)})
	e.Exited(at(5*sec), 8*sec)
	want(t, "after its exit", e.Advance(at(5*sec)), stop.Action{Next: at(6 * sec)})
	e.Interrupted()
	want(t, "after a signal", e.Advance(at(5*sec)), stop.Action{Term: true, Next: at(14 * sec)})
}
