package stop

import "time"

// leftoverDelay is how long processes that outlive the command may take to exit by
// themselves, such as a tee at the end of its output.
const leftoverDelay = time.Second

// Action is what the supervisor must do now to the command and its descendants.
type Action struct {
	// Term asks for SIGTERM. It is set at most once.
	Term bool
	// Kill asks for SIGKILL. Once set it stays set, because processes can fork meanwhile.
	Kill bool
	// Next is when to call [Enforcer.Advance] again if no event arrives, or [Never].
	Next Instant
}

// Enforcer turns schedules into signals. It is not safe for concurrent use.
type Enforcer struct {
	schedule   Schedule // the latest from the planner
	leftovers  Schedule // unlimited until the command exits
	exited     bool
	disturbed  bool // dlm has received a signal to exit
	terminated bool
	killing    bool
}

// NewEnforcer returns an enforcer that allows no start until it has a schedule.
func NewEnforcer() *Enforcer { return &Enforcer{leftovers: unlimited} }

// AllowsStart reports whether the command may be started at now.
func (e *Enforcer) AllowsStart(now Instant) bool { return e.schedule.AllowsStart(now) }

// Reschedule replaces the schedule. After SIGTERM it can only move SIGKILL earlier.
func (e *Enforcer) Reschedule(s Schedule) {
	if e.terminated {
		s = earliest(s, e.schedule)
	}
	e.schedule = s
}

// Exited records that the command has exited. Its remaining descendants get SIGTERM
// after a second and SIGKILL notice later, or earlier if the schedule requires it.
func (e *Enforcer) Exited(now Instant, notice time.Duration) {
	e.exited = true
	e.leftovers.Term = now.Add(leftoverDelay)
	e.leftovers.Kill = e.leftovers.Term.Add(notice)
}

// Replaced undoes Exited: other processes have taken the command's place.
func (e *Enforcer) Replaced() {
	e.exited = false
	e.leftovers = unlimited
}

// Interrupted records that dlm has received a signal to exit. A running command
// handles that signal itself. Processes that outlived it get SIGTERM at once.
func (e *Enforcer) Interrupted() {
	e.disturbed = true
	if e.exited {
		e.leftovers.Term = 0
	}
}

// Undisturbed reports whether nothing has asked the command to stop by now. If it has
// exited, it has then finished its work, and meant to start whatever still runs.
func (e *Enforcer) Undisturbed(now Instant) bool {
	return !e.disturbed && !e.terminated && !e.killing && now < min(e.schedule.Term, e.schedule.Kill)
}

// PlannerDied records that dlm has died. Its lock may be gone with it, so all
// processes get SIGKILL at once.
func (e *Enforcer) PlannerDied() { e.killing = true }

// Advance returns the action that is due at now. The caller must read the clock first
// and then report all pending events. If it is suspended in between, it then acts on an
// old time, which the next call corrects, and never on an old schedule.
func (e *Enforcer) Advance(now Instant) Action {
	due := earliest(e.schedule, e.leftovers)
	term := !e.terminated && now >= min(due.Term, due.Kill)
	e.terminated = e.terminated || term
	e.killing = e.killing || now >= due.Kill
	switch {
	case e.killing:
		return Action{Term: term, Kill: true, Next: Never}
	case e.terminated:
		return Action{Term: term, Next: due.Kill}
	}
	return Action{Next: min(due.Term, due.Kill)}
}
