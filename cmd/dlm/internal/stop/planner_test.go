package stop_test

import (
	"fmt"
	"testing"
	"time"

	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
)

const (
	ms  = time.Millisecond
	sec = time.Second
)

// at returns the instant d after the start of a test's command.
func at(d time.Duration) stop.Instant { return stop.Instant(time.Hour + d) }

func schedule(term, kill, fallback time.Duration) stop.Schedule {
	return stop.Schedule{Term: at(term), Kill: at(kill), Fallback: at(fallback)}
}

// newPlanner plans for the default TTL: SIGTERM at 20s, SIGKILL at 28s, the fallback at 29s.
func newPlanner(maxHold time.Duration) *stop.Planner {
	return stop.NewPlanner(stop.NewPolicy(30*sec, 0), maxHold, at(0), at(30*sec))
}

func want[T comparable](t *testing.T, what string, got, want T) {
	t.Helper()
	if got != want {
		t.Errorf("%s: got %+v, want %+v", what, got, want)
	}
}

func TestScheduleBeforeExpiry(t *testing.T) {
	for _, c := range []struct {
		ttl, grace time.Duration
		want       stop.Schedule
	}{
		{30 * sec, 0, schedule(20*sec, 28*sec, 29*sec)},
		{30 * sec, 15 * sec, schedule(15*sec, 28*sec, 29*sec)},
		{30 * sec, 3 * sec, schedule(27*sec, 28*sec, 29*sec)},
		{60 * sec, 0, schedule(50*sec, 58*sec, 59*sec)},
		{12 * sec, 0, schedule(8*sec, 11*sec, 11500*ms)},
		{24 * ms, 0, schedule(16*ms, 22*ms, 23*ms)},
	} {
		p := stop.NewPlanner(stop.NewPolicy(c.ttl, c.grace), 0, at(0), at(c.ttl))
		want(t, "TTL "+c.ttl.String()+", grace "+c.grace.String(), p.Schedule(), c.want)
		want(t, "cause", p.Cause(), stop.NotStopped)
	}
}

func TestScheduleFitsTheTimeLeft(t *testing.T) {
	for _, c := range []struct {
		ttl, grace, left time.Duration
		want             stop.Schedule
		renewAfter       time.Duration
	}{
		{30 * sec, 0, 29699 * ms, schedule(19699*ms, 27699*ms, 28699*ms), 10699 * ms},
		{30 * sec, 15 * sec, 29699 * ms, schedule(14699*ms, 27699*ms, 28699*ms), 5699 * ms},
		{30 * sec, 0, 25 * sec, schedule(16500*ms, 23*sec, 24*sec), 7500 * ms},
		{30 * sec, 0, 14 * sec, schedule(9875*ms, 12810*ms, 13405*ms), 875 * ms},
		{30 * sec, 0, 8 * sec, schedule(6368*ms, 7320*ms, 7660*ms), 500 * ms},
		{30 * sec, 3 * sec, 8 * sec, schedule(5*sec, 7320*ms, 7660*ms), 500 * ms},
		{30 * sec, 15 * sec, 8 * sec, schedule(3920*ms, 7320*ms, 7660*ms), 500 * ms},
		{time.Hour, 0, 8 * sec, schedule(6368*ms, 7320*ms, 7660*ms), 500 * ms},
		{time.Hour, 20 * time.Minute, 8 * sec, schedule(3920*ms, 7320*ms, 7660*ms), 500 * ms},
		{30 * sec, 15 * sec, 0, schedule(0, 0, 0), 0},
	} {
		name := fmt.Sprintf("TTL %v, grace %v, %v left", c.ttl, c.grace, c.left)
		policy := stop.NewPolicy(c.ttl, c.grace)
		want(t, name, stop.NewPlanner(policy, 0, at(0), at(c.left)).Schedule(), c.want)
		want(t, name+", next renewal", policy.RenewAfter(c.left), c.renewAfter)
	}
}

// A store can grant a longer TTL than the one that --grace was checked against.
func TestNoticeIsNeverNegative(t *testing.T) {
	policy := stop.NewPolicy(30*sec, sec)
	want(t, "notice", policy.Notice(), 0)
	want(t, "revoked", stop.NewPlanner(policy, 0, at(0), at(30*sec)).Revoked(at(sec)), schedule(sec, sec, 1250*ms))
}

func TestRenewalMovesTheSchedule(t *testing.T) {
	p := newPlanner(0)
	want(t, "result", p.Renewed(at(10*sec), at(40*sec)), schedule(30*sec, 38*sec, 39*sec))
	want(t, "schedule", p.Schedule(), schedule(30*sec, 38*sec, 39*sec))
}

func TestLateRenewalDoesNotCancelAStop(t *testing.T) {
	p := newPlanner(0)
	want(t, "cause", p.Terminating(at(20*sec)), stop.NotRenewed)
	want(t, "schedule", p.Renewed(at(21*sec), at(51*sec)), schedule(20*sec, 28*sec, 29*sec))
	want(t, "cause", p.Cause(), stop.NotRenewed)
}

func TestLoss(t *testing.T) {
	revoked, expired := (*stop.Planner).Revoked, (*stop.Planner).Expired
	for name, c := range map[string]struct {
		lose func(*stop.Planner, stop.Instant) stop.Schedule
		now  time.Duration
		want stop.Schedule
	}{
		"revoked":                     {revoked, 5 * sec, schedule(5*sec, 5250*ms, 5500*ms)},
		"revoked after SIGTERM":       {revoked, 21 * sec, schedule(20*sec, 21250*ms, 21500*ms)},
		"revoked just before SIGKILL": {revoked, 27900 * ms, schedule(20*sec, 28*sec, 28400*ms)},
		"revoked after SIGKILL":       {revoked, 28900 * ms, schedule(20*sec, 28*sec, 29*sec)},
		"expired":                     {expired, 30 * sec, schedule(20*sec, 28*sec, 29*sec)},
		"expired early":               {expired, 5 * sec, schedule(5*sec, 5*sec, 5250*ms)},
	} {
		p := newPlanner(0)
		want(t, name, c.lose(p, at(c.now)), c.want)
		want(t, name+", then renewed", p.Renewed(at(30*sec), at(time.Minute)), c.want)
		want(t, name+", cause", p.Terminating(at(c.now)), stop.Lost)
	}
}

func TestRevokedNoticeIsAtMostTheUsualOne(t *testing.T) {
	p := stop.NewPlanner(stop.NewPolicy(600*ms, 0), 0, at(0), at(600*ms))
	want(t, "schedule", p.Revoked(at(0)), schedule(0, 150*ms, 400*ms))
}

func TestMaxHold(t *testing.T) {
	p := newPlanner(35 * sec)
	want(t, "the deadline comes first", p.Schedule(), schedule(20*sec, 28*sec, 29*sec))
	want(t, "--max-hold comes first", p.Renewed(at(30*sec), at(60*sec)), schedule(35*sec, 43*sec, 45*sec))
	want(t, "cause", p.Terminating(at(35*sec)), stop.MaxHold)
	want(t, "then revoked", p.Revoked(at(36*sec)), schedule(35*sec, 36250*ms, 36500*ms))
	want(t, "cause", p.Cause(), stop.Lost)
}

func TestMaxHoldIsNotBlamedForAFailedRenewal(t *testing.T) {
	want(t, "reported late", newPlanner(35*sec).Terminating(at(36*sec)), stop.NotRenewed)

	p := newPlanner(35 * sec)
	p.Renewed(at(20*sec), at(50*sec))
	want(t, "a renewal overtook the report", p.Terminating(at(20*sec)), stop.NotRenewed)
}

func TestSupervisorDied(t *testing.T) {
	for name, c := range map[string]struct {
		maxHold, now time.Duration
		overdue      bool
		cause        stop.Cause
	}{
		"before SIGTERM": {0, 20*sec - 1, false, stop.SupervisorKilled},
		"at SIGTERM":     {0, 20 * sec, true, stop.NotRenewed},
		"at --max-hold":  {5 * sec, 15 * sec, true, stop.MaxHold},
	} {
		p := newPlanner(c.maxHold)
		want(t, name+", overdue", p.SupervisorDied(at(c.now)), c.overdue)
		want(t, name+", cause", p.Cause(), c.cause)
	}

	p := newPlanner(0)
	p.Renewed(at(20*sec), at(50*sec)) // overtakes the report of SIGTERM
	p.Terminating(at(20 * sec))
	p.SupervisorDied(at(21 * sec))
	want(t, "the first cause", p.Cause(), stop.NotRenewed)
}

// In the worst case dlm is suspended just before a renewal, a third of the TTL after the
// last. The lock's deadline lacks a margin of 1% and 1ms.
func TestShortSuspensionIsSafe(t *testing.T) {
	for _, ttl := range []time.Duration{sec, 9 * sec, 30 * sec, time.Hour} {
		p := stop.NewPlanner(stop.NewPolicy(ttl, 0), 0, at(0), at(ttl-ttl/100-ms))
		if resumed := at(ttl/3 + ttl/10*3); p.Schedule().Term <= resumed {
			t.Errorf("TTL %v: a pause of 30%% of it stops the command", ttl)
		}
	}
}
