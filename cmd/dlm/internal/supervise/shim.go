//go:build unix

package supervise

import (
	"cmp"
	"errors"
	"os"
	"os/signal"
	"runtime"
	"strconv"
	"syscall"
	"time"

	"golang.org/x/sys/unix"

	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
)

const (
	// shimArg is the first argument of a process that is a shim. The others
	// are the socket's descriptor, the file to execute, and its arguments.
	shimArg = "__supervise"
	// killTick is how often what is being killed is looked for again, at first;
	// what cannot be killed is looked for less and less often, down to
	// maxKillTick.
	killTick    = 10 * time.Millisecond
	maxKillTick = time.Second
)

// init returns, unless this process is a shim or a [Witness]: then it does the work of
// one, and ends the process. Were main to call it, each of them would first initialize
// the clients of all stores, which takes longer than the rest of a short run.
func init() {
	if len(os.Args) > 1 && os.Args[1] == shimArg {
		os.Exit(shimMain(os.Args[2:]))
	}
	if len(os.Args) == 2 && os.Args[1] == witnessArg {
		os.Exit(witnessMain())
	}
}

// exitMisused is the exit code of a shim that was not started by [Start].
const exitMisused = 64

func shimMain(args []string) int {
	// The command dies with the thread that has started it, which therefore
	// must not end before the process does.
	runtime.LockOSThread()
	if len(args) < 3 {
		return exitMisused
	}
	ctl, err := strconv.Atoi(args[0])
	if err != nil {
		return exitMisused
	}
	// Nobody but the shim may hold the socket: the caller must see its end.
	unix.CloseOnExec(ctl)
	if _, err := unix.GetsockoptInt(ctl, unix.SOL_SOCKET, unix.SO_TYPE); err != nil {
		return exitMisused
	}
	setName("lock-shim")
	s := &shim{ctl: ctl, path: args[1], args: args[2:], now: Now, enforcer: stop.NewEnforcer()}
	if err := s.prepare(); err != nil {
		s.report(frame{op: opFailed, a: errnoOf(err)})
		s.flush()
		return 1
	}
	for !s.step() {
		s.wait()
	}
	return 0
}

// errnoOf is the system's number of an error.
func errnoOf(err error) int64 {
	if errno, ok := errors.AsType[syscall.Errno](err); ok {
		return int64(errno)
	}
	return int64(syscall.EIO)
}

// shim is the process between caller and command. All its work is done by one
// thread, which alone starts, signals and reaps: so the number of a process
// cannot come to mean another one between a look and a signal.
type shim struct {
	ctl    int    // socket to the caller, -1 once the caller is gone
	in     []byte // received, not yet a whole frame
	out    []byte // to be sent
	closed bool   // the caller is gone

	path string
	args []string

	tree    tree
	heirs   heirs
	alarm   *alarm
	changes int // becomes readable when a child has changed its state

	now      func() stop.Instant
	enforcer *stop.Enforcer
	leftover time.Duration // see Spec.Leftover
	leave    bool          // see Spec.LeaveRunning

	diedOf syscall.Signal // the signal that killed the command, if any

	joined    int  // the caller's process group if the command starts in it, or 0
	pid       int  // the command, 0 before the start
	group     int  // its process group, 0 once the command has been reaped
	exited    bool // the command has been reaped
	ended     bool // neither the command nor an heir runs
	childless bool // this process has no children
	killing   bool // SIGKILL is being sent
	tick      time.Duration
	stuck     bool // opStuck has been sent
	over      bool // opDone, opFailed or opTooLate has been sent
}

// prepare makes the process a shim.
func (s *shim) prepare() error {
	if err := adoptOrphans(); err != nil {
		return err
	}
	if err := unix.SetNonblock(s.ctl, true); err != nil {
		return err
	}
	var err error
	if s.alarm, err = newAlarm(); err != nil {
		return err
	}
	s.changes, err = childSignals()
	return err
}

// childSignals returns a descriptor that becomes readable on SIGCHLD. It also
// makes the shim deaf to the signals that would end it: what the command should
// see, the caller passes on. They are caught and not ignored, since the command
// would inherit that; those that were ignored from the start remain so.
func childSignals() (int, error) {
	var deaf []os.Signal
	for _, sig := range []os.Signal{
		syscall.SIGHUP, syscall.SIGINT, syscall.SIGQUIT, syscall.SIGTERM, syscall.SIGUSR1, syscall.SIGUSR2,
		syscall.SIGALRM, syscall.SIGPIPE,
	} {
		if !signal.Ignored(sig) {
			deaf = append(deaf, sig)
		}
	}
	signal.Notify(make(chan os.Signal, 1), deaf...)

	var pipe [2]int
	if err := unix.Pipe(pipe[:]); err != nil {
		return -1, err
	}
	for _, fd := range pipe {
		unix.CloseOnExec(fd)
		if err := unix.SetNonblock(fd, true); err != nil {
			return -1, err
		}
	}
	changes := make(chan os.Signal, 1)
	signal.Notify(changes, syscall.SIGCHLD)
	go func() {
		for range changes {
			// If the pipe is full, its reader wakes as well.
			_, _ = unix.Write(pipe[1], []byte{0})
		}
	}()
	return pipe[0], nil
}

// wait sleeps until there may be something to do.
func (s *shim) wait() {
	timeout := s.alarm.timeout()
	if s.killing || s.exited && (!quiet || !s.ended) {
		// Not every death is reported to us: there may be a process between,
		// or one that forked in the moment that we looked.
		timeout = max(s.tick, killTick)
		s.tick = min(timeout*5/4, maxKillTick)
	}
	ms := -1
	if timeout >= 0 {
		ms = int((timeout + time.Millisecond - 1) / time.Millisecond)
	}
	events := int16(unix.POLLIN)
	if len(s.out) > 0 {
		events |= unix.POLLOUT
	}
	// Descriptors below 0 are not looked at.
	_, _ = unix.Poll([]unix.PollFd{
		{Fd: int32(s.ctl), Events: events},
		{Fd: int32(s.changes), Events: unix.POLLIN},
		{Fd: int32(s.alarm.fd), Events: unix.POLLIN},
	}, ms)
	var drain [64]byte
	for {
		if n, err := unix.Read(s.changes, drain[:]); n <= 0 && !errors.Is(err, unix.EINTR) {
			break
		}
	}
	s.alarm.clear()
}

// step handles all pending events, and reports whether the shim has finished.
func (s *shim) step() bool {
	// The shim can be suspended at any point. With the clock read first, the schedule
	// that it enforces is at least as recent as the time that it compares it with.
	now := s.now()
	s.receive()
	s.reap()
	s.awaitHeirs()
	s.enforce(now)
	switch {
	case s.pid == 0:
		s.over = s.over || s.closed
	case s.exited && !s.over && s.tree.gone(s.group, s.childless):
		s.over = true
		s.report(frame{op: opDone})
	}
	s.flush()
	return s.over && (s.closed || len(s.out) == 0)
}

// receive carries out what the caller has sent.
func (s *shim) receive() {
	var buf [64 * frameLen]byte
	for !s.closed {
		n, err := unix.Read(s.ctl, buf[:])
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case errors.Is(err, unix.EAGAIN):
			return
		case err != nil || n == 0:
			// The caller is dead.
			s.ctl, s.closed = -1, true
			s.enforcer.PlannerDied()
			return
		}
		s.in = append(s.in, buf[:n]...)
		for len(s.in) >= frameLen {
			s.apply(parseFrame(s.in))
			s.in = s.in[frameLen:]
		}
	}
}

func (s *shim) apply(f frame) {
	switch f.op {
	case opSchedule:
		s.enforcer.Reschedule(stop.Schedule{Term: stop.Instant(f.a), Kill: stop.Instant(f.b)})
	case opStart:
		s.start(time.Duration(f.a), f.b != 0)
	case opJoin:
		s.joined = int(f.a)
	case opLeave:
		s.leave = true
	case opSignal:
		s.forward(syscall.Signal(f.a), f.b != 0)
	}
}

// forward passes on a signal from the caller. shared says that the caller's group has received it.
func (s *shim) forward(sig syscall.Signal, shared bool) {
	// A signal to all processes of a job can end the command before the caller's copy arrives.
	if s.pid != 0 && endsRun(sig) && (!s.ended || s.diedOf == sig && s.enforcer.Undisturbed(s.now())) {
		s.heirs.name(s.group, s.firstGroup(), sig)
		s.awaitHeirs()
	}
	switch {
	case s.group > 0:
		_ = unix.Kill(-s.group, sig) // a command that joined a group may have left it
		if s.joined != 0 && !shared {
			s.tree.signalInGroup(s.joined, sig)
		}
	case s.exited && !s.ended && shared:
		s.heirs.forward(&s.tree, sig, s.joined)
	case s.exited && !s.ended:
		s.heirs.forward(&s.tree, sig, 0)
	}
	if endsRun(sig) {
		s.enforcer.Interrupted()
	}
}

// firstGroup is the process group in which the command was started.
func (s *shim) firstGroup() int { return cmp.Or(s.joined, s.pid) }

// awaitHeirs tells the enforcer whether the command, or an heir in its place, still runs.
func (s *shim) awaitHeirs() {
	ended := s.exited && !s.heirs.remain(&s.tree)
	switch {
	case ended && !s.ended:
		s.enforcer.Exited(s.now(), s.leftover)
	case !ended && s.ended:
		s.enforcer.Replaced()
	}
	s.ended = ended
}

// diedAtTerminal reports whether the command may have died of Ctrl-C or Ctrl-\, which
// its whole group has then received.
func (s *shim) diedAtTerminal() bool {
	if s.diedOf != syscall.SIGINT && s.diedOf != syscall.SIGQUIT {
		return false
	}
	tty := OpenTerminal()
	if tty == nil {
		return false
	}
	defer tty.Close()
	return tty.Foreground() == s.firstGroup()
}

// endsRun reports whether sig asks a process to exit.
func endsRun(sig syscall.Signal) bool {
	switch sig {
	case syscall.SIGINT, syscall.SIGTERM, syscall.SIGHUP, syscall.SIGQUIT:
		return true
	}
	return false
}

// start starts the command.
func (s *shim) start(leftover time.Duration, foreground bool) {
	if s.pid != 0 || s.over {
		return
	}
	s.leftover = leftover
	if !s.enforcer.AllowsStart(s.now()) {
		s.over = true
		s.report(frame{op: opTooLate})
		return
	}
	attr := &syscall.ProcAttr{
		Env:   os.Environ(),
		Files: []uintptr{0, 1, 2},
		Sys:   &syscall.SysProcAttr{Setpgid: true, Pgid: s.joined},
	}
	if foreground {
		if tty := OpenTerminal(); tty != nil {
			attr.Sys.Foreground, attr.Sys.Ctty = true, tty.fd
			defer tty.Close()
		}
	}
	dieWithParent(attr.Sys)
	began := s.now()
	pid, err := syscall.ForkExec(s.path, s.args, attr)
	if err != nil {
		s.over = true
		s.report(frame{op: opFailed, a: errnoOf(err)})
		return
	}
	// Catching this signal earlier would keep the command from inheriting that it is
	// ignored, as in a command substitution. signal.Ignored does not report that.
	signal.Notify(make(chan os.Signal, 1), syscall.SIGTSTP)
	s.pid, s.group = pid, pid
	s.report(frame{op: opStarted, a: int64(pid), b: int64(began)})
}

// reap takes note of the children that have died or stopped.
func (s *shim) reap() {
	for {
		var status syscall.WaitStatus
		pid, err := syscall.Wait4(-1, &status, syscall.WNOHANG|syscall.WUNTRACED|waitFlags, nil)
		switch {
		case errors.Is(err, syscall.EINTR):
			continue
		case err != nil:
			s.childless = true
			return
		case pid == 0:
			s.childless = false
			return
		case s.exited && !s.ended && status.Stopped(): // Ctrl-Z also suspends the heirs
			s.report(frame{op: opStopped, a: int64(status.StopSignal())})
		case pid != s.pid || s.exited:
			continue
		case status.Stopped():
			s.report(frame{op: opStopped, a: int64(status.StopSignal())})
		default:
			s.tree.reaped(s.group)
			s.group, s.exited = 0, true
			s.report(frame{op: opExited, a: int64(status)})
			if status.Signaled() {
				s.diedOf = status.Signal()
			}
			if s.diedAtTerminal() {
				s.heirs.name(0, s.firstGroup(), s.diedOf)
			}
			if s.leave && status.Exited() && s.enforcer.Undisturbed(s.now()) {
				s.over = true
				s.report(frame{op: opDone})
			}
		}
	}
}

// enforce sends the signals that are due at now, and sets the alarm for the next.
func (s *shim) enforce(now stop.Instant) {
	if s.pid == 0 || s.over || s.exited && s.tree.gone(s.group, s.childless) {
		s.alarm.set(stop.Never)
		return
	}
	action := s.enforcer.Advance(now)
	if action.Term {
		if s.ended {
			s.report(frame{op: opLeftovers})
		} else {
			s.report(frame{op: opTerminating})
		}
		s.tree.end(s.group)
	}
	if s.killing = action.Kill; s.killing {
		if pid, err := s.tree.kill(s.group); err != nil && !s.stuck {
			s.stuck = true
			s.report(frame{op: opStuck, a: int64(pid), b: errnoOf(err)})
		}
	}
	s.alarm.set(action.Next)
}

// report sends a frame to the caller, now or later.
func (s *shim) report(f frame) { s.out = f.append(s.out) }

// flush sends what has been reported.
func (s *shim) flush() {
	for len(s.out) > 0 && !s.closed {
		n, err := unix.Write(s.ctl, s.out)
		switch {
		case errors.Is(err, unix.EINTR):
			continue
		case err != nil:
			// EAGAIN: later. Anything else: receive will see that the
			// caller is dead.
			return
		}
		s.out = s.out[n:]
	}
}
