package supervise

import (
	"os/exec"
	"runtime"
	"slices"
	"syscall"
	"testing"
	"testing/synctest"
	"time"

	"golang.org/x/sys/unix"

	"github.com/go-dlm/dlm/cmd/dlm/internal/stop"
)

// The tests in this file replace the clock. Those with a shim must not run in parallel,
// because a shim reaps and signals every child of its process.

const second = stop.Instant(time.Second)

// manualShim is a shim in the test process, with a real command and a clock that the
// test sets.
type manualShim struct {
	*shim
	t      *testing.T
	caller int // the caller's end of the socket
	clock  stop.Instant
}

// newManualShim returns a shim whose schedule is SIGTERM at 20s and SIGKILL at 28s.
func newManualShim(t *testing.T, args ...string) *manualShim {
	runtime.LockOSThread() // the command dies with this thread
	path, err := exec.LookPath(args[0])
	if err != nil {
		t.Fatal(err)
	}
	pair, err := unix.Socketpair(unix.AF_UNIX, unix.SOCK_STREAM|unix.SOCK_NONBLOCK|unix.SOCK_CLOEXEC, 0)
	if err != nil {
		t.Fatal(err)
	}
	m := &manualShim{t: t, caller: pair[0]}
	m.shim = &shim{
		ctl: pair[1], path: path, args: args, alarm: &alarm{fd: -1}, enforcer: stop.NewEnforcer(),
		now: func() stop.Instant { return m.clock },
	}
	t.Cleanup(func() {
		if m.group > 0 {
			unix.Kill(m.pid, unix.SIGKILL)
			unix.Wait4(m.pid, nil, 0, nil)
		}
		unix.Close(pair[0])
		unix.Close(pair[1])
		runtime.UnlockOSThread()
	})
	m.schedule(20*second, 28*second)
	m.send(frame{op: opStart})
	return m
}

func (m *manualShim) send(f frame) {
	if _, err := unix.Write(m.caller, f.append(nil)); err != nil {
		m.t.Fatal(err)
	}
}

func (m *manualShim) schedule(term, kill stop.Instant) {
	m.send(frame{op: opSchedule, a: int64(term), b: int64(kill)})
}

// stepAt runs one step, checks what the shim reports, and returns those frames.
func (m *manualShim) stepAt(now stop.Instant, want ...op) (frames []frame) {
	m.t.Helper()
	m.clock = now
	m.step()
	var got []op
	for buf := make([]byte, frameLen); ; {
		if n, _ := unix.Read(m.caller, buf); n != frameLen {
			break
		}
		frames, got = append(frames, parseFrame(buf)), append(got, parseFrame(buf).op)
	}
	if !slices.Equal(got, want) {
		m.t.Fatalf("at %v: the shim reports %v, want %v", time.Duration(now), got, want)
	}
	return frames
}

func (m *manualShim) wantAlarm(want stop.Instant) {
	m.t.Helper()
	if m.alarm.at != want {
		m.t.Errorf("the alarm is set to %d, want %d", m.alarm.at, want)
	}
}

// awaitDeath sends SIGUSR1, which ends the command unless an earlier signal has. It
// leaves the command for the shim to reap.
func (m *manualShim) awaitDeath() {
	m.t.Helper()
	if err := unix.Kill(m.pid, unix.SIGUSR1); err != nil {
		m.t.Fatal(err)
	}
	if err := unix.Waitid(unix.P_PID, m.pid, new(unix.Siginfo), unix.WEXITED|unix.WNOWAIT, nil); err != nil {
		m.t.Fatal(err)
	}
}

// wantDeath checks which signal the shim has sent, or SIGUSR1 for none.
func (m *manualShim) wantDeath(want syscall.Signal) {
	m.t.Helper()
	m.awaitDeath()
	if got := syscall.WaitStatus(m.stepAt(m.clock, opExited, opDone)[0].a).Signal(); got != want {
		m.t.Errorf("the command died of %q, want %q", got, want)
	}
}

func TestShimSendsSIGTERMOnTime(t *testing.T) {
	m := newManualShim(t, "sleep", "1000")
	m.stepAt(0, opStarted)
	m.stepAt(20*second - 1)
	m.wantAlarm(20 * second)
	m.stepAt(20*second, opTerminating)
	m.wantAlarm(28 * second)
	m.wantDeath(syscall.SIGTERM)
}

func TestShimSendsSIGKILLOnTime(t *testing.T) {
	for now, want := range map[stop.Instant]syscall.Signal{28*second - 1: syscall.SIGUSR1, 28 * second: syscall.SIGKILL} {
		t.Run(want.String(), func(t *testing.T) {
			m := newManualShim(t, "sh", "-c", "trap '' TERM; kill -STOP $$; exec sleep 1000")
			m.receive() // starts the command, but does not reap it
			if err := unix.Waitid(unix.P_PID, m.pid, new(unix.Siginfo), unix.WSTOPPED|unix.WNOWAIT, nil); err != nil {
				t.Fatal(err)
			}
			m.stepAt(0, opStarted, opStopped)
			m.stepAt(20*second, opTerminating) // which also resumes it
			m.schedule(50*second, 58*second)   // too late
			m.stepAt(now)
			m.wantDeath(want)
		})
	}
}

func TestShimKillsWhenTheCallerDies(t *testing.T) {
	m := newManualShim(t, "sleep", "1000")
	m.stepAt(0, opStarted)
	if err := unix.Shutdown(m.caller, unix.SHUT_WR); err != nil {
		t.Fatal(err)
	}
	m.stepAt(0)
	m.awaitDeath()
	m.step()
	if got := syscall.WaitStatus(parseFrame(m.out).a).Signal(); got != syscall.SIGKILL {
		t.Errorf("the command died of %q, want SIGKILL", got)
	}
}

func TestShimStartsNothingOnceSIGTERMIsDue(t *testing.T) {
	newManualShim(t, "sleep", "1000").stepAt(20*second, opTooLate)
}

// A shim that is suspended past its schedule does not act on it if it was replaced
// meanwhile. The suspension ends just before the shim reads its clock.
func TestShimStoppedAndContinued(t *testing.T) {
	m := newManualShim(t, "sleep", "1000")
	m.stepAt(0, opStarted)
	m.now = func() stop.Instant {
		for range 100 { // more than one read returns
			m.schedule(25*second, 28*second)
		}
		m.schedule(50*second, 58*second)
		return m.clock
	}
	m.stepAt(30 * second)
	m.wantAlarm(50 * second)
	m.now = func() stop.Instant { return m.clock }
	m.wantDeath(syscall.SIGUSR1)
}

// bubbleClock returns a clock that starts at 0 and follows virtual time.
func bubbleClock() func() stop.Instant {
	start := time.Now()
	return func() stop.Instant { return stop.Instant(time.Since(start)) }
}

func TestFallbackFiresOnTime(t *testing.T) {
	synctest.Test(t, func(t *testing.T) {
		p, fired := &Process{now: bubbleClock()}, make(chan stop.Instant, 1)
		p.fallback = time.AfterFunc(time.Hour, func() { fired <- p.now() })
		p.Reschedule(stop.Schedule{Term: 20 * second, Kill: 28 * second, Fallback: 29 * second})
		time.Sleep(10 * time.Second)
		p.Reschedule(stop.Schedule{Term: 30 * second, Kill: 38 * second, Fallback: 39 * second})
		if got := <-fired; got != 39*second {
			t.Errorf("the fallback fired at %v, want 39s", time.Duration(got))
		}
		if want := []frame{{opSchedule, int64(30 * second), int64(38 * second)}}; !slices.Equal(p.pending, want) {
			t.Errorf("the shim gets %v, want %v", p.pending, want)
		}
	})
}

func TestWitnessWindow(t *testing.T) {
	const window = 250 * time.Millisecond
	// The report arrives this long after dlm's own signal.
	for delay, want := range map[time.Duration]bool{-window: false, -window + 1: true, window - 1: true, window + 1: false} {
		synctest.Test(t, func(t *testing.T) {
			reports := make(chan stop.Instant, 1)
			w := &Witness{now: bubbleClock(), reports: map[syscall.Signal]chan stop.Instant{syscall.SIGINT: reports}}
			defer time.AfterFunc(time.Second+delay, func() { reports <- w.now() }).Stop()
			time.Sleep(time.Second)
			if at, seen := w.Saw(syscall.SIGINT); seen != want || seen && at != second.Add(delay) {
				t.Errorf("delay %v: got %d, %v, want %v", delay, at, seen, want)
			}
		})
	}
}
