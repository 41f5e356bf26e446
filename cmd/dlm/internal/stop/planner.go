package stop

import "time"

const (
	// revokedNotice is the time from SIGTERM to SIGKILL after the store has revoked the
	// lock. The key may have a new holder, so it only suffices to remove a temporary file.
	revokedNotice = 250 * time.Millisecond
	// lostFallback is the time from SIGKILL to the fallback after any loss.
	lostFallback = 250 * time.Millisecond
)

// Cause is the reason why a command was stopped.
type Cause uint8

// The causes of a stop. The first one to occur is kept, except that Lost replaces any other.
const (
	NotStopped       Cause = iota
	NotRenewed             // the lock's deadline came too near
	MaxHold                // the command ran for --max-hold
	Lost                   // the lock expired or was revoked
	SupervisorKilled       // the supervisor died before any signal was due
	Moved                  // the lock is wanted elsewhere, and is held until the command has ended
)

// Planner keeps the schedule of one command up to date. Once the stop has a cause,
// the schedule can only move earlier. It is not safe for concurrent use.
type Planner struct {
	policy   Policy
	maxHold  Schedule
	schedule Schedule
	cause    Cause
}

// NewPlanner plans for a command that starts at now, under a lock that expires at
// deadline. A maxHold of 0 means no limit.
func NewPlanner(policy Policy, maxHold time.Duration, now, deadline Instant) *Planner {
	p := &Planner{policy: policy, maxHold: unlimited}
	if maxHold > 0 {
		p.maxHold = policy.orderly(now.Add(maxHold))
	}
	p.Renewed(now, deadline)
	return p
}

// Schedule returns the current schedule.
func (p *Planner) Schedule() Schedule { return p.schedule }

// Cause returns why the command was stopped.
func (p *Planner) Cause() Cause { return p.cause }

// Renewed records the deadline that a renewal has given the lock at now, and returns the
// schedule. It does not delay a stop that has begun.
func (p *Planner) Renewed(now, deadline Instant) Schedule {
	if p.cause == NotStopped {
		p.schedule = earliest(p.policy.Within(deadline.Sub(now)).before(deadline), p.maxHold)
	}
	return p.schedule
}

// Moved records that the lock is to be given up, and returns the schedule: SIGTERM at once,
// and SIGKILL after the policy's notice, unless the lock's deadline requires it sooner.
func (p *Planner) Moved(now Instant) Schedule {
	if p.cause == NotStopped {
		p.cause = Moved
		p.schedule = earliest(p.schedule, p.policy.orderly(now))
	}
	return p.schedule
}

// Revoked records a forced release or the end of the lock's session, and returns the
// schedule: SIGTERM at once, and SIGKILL shortly after.
func (p *Planner) Revoked(now Instant) Schedule {
	return p.lose(now, min(revokedNotice, p.policy.Notice()))
}

// Expired records that the lock's deadline has passed, and returns the schedule:
// SIGKILL at once.
func (p *Planner) Expired(now Instant) Schedule { return p.lose(now, 0) }

func (p *Planner) lose(now Instant, notice time.Duration) Schedule {
	kill := now.Add(notice)
	p.cause = Lost
	p.schedule = earliest(p.schedule, Schedule{Term: now, Kill: kill, Fallback: kill.Add(lostFallback)})
	return p.schedule
}

// Terminating records that the schedule has stopped the command, or has kept it from
// starting. It returns the cause.
func (p *Planner) Terminating(now Instant) Cause {
	switch {
	case p.cause != NotStopped:
	case p.schedule.Term == p.maxHold.Term && now >= p.maxHold.Term:
		p.cause = MaxHold
	default:
		p.cause = NotRenewed
	}
	return p.cause
}

// SupervisorDied records that the supervisor died while the command was running, so
// that dlm kills the command. It reports whether SIGTERM was already due.
func (p *Planner) SupervisorDied(now Instant) (overdue bool) {
	if now >= p.schedule.Term {
		p.Terminating(now)
		return true
	}
	if p.cause == NotStopped {
		p.cause = SupervisorKilled
	}
	return false
}
