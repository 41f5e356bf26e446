//go:build linux

package main

import (
	"fmt"
	"math"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/cmd/dlm/internal/display"
	"github.com/go-dlm/dlm/driver/drivertest"
)

// The scripts of a session. They report to the terminal, wherever their output goes.
var sessionScripts = map[string]string{
	// command reads the terminal when it is told to, and counts its interrupts.
	"command": `exec 3>/dev/tty
mkfifo go; exec 4<>go
[ -e count ] && trap 'n=$((n+1)); echo "interrupt $n" >&3' INT
set -- $(cat /proc/$PPID/stat)
echo "command $$ of $4;" >&3
while :; do
	read -r order <&4 || continue
	case $order in
	read) read -r line </dev/tty; echo "command got $line" >&3 ;;
	exit) exit 0 ;;
	esac
done`,
	// pager sets the terminal's modes and reads it, as less does, when it is told to.
	"pager": `exec 3>/dev/tty
mkfifo page; exec 4<>page
echo >pager-ready
while read -r order <&4 && [ "$order" = read ]; do
	stty -echoctl </dev/tty; read -r line </dev/tty; echo "pager got $line" >&3
done`,
	"leader": `echo "command $$ of 0;" >/dev/tty; exec sleep 1000`,
	"script": `eval "$LINE"; echo "went on"`,
}

// placement is one way to use dlm run in an interactive shell. RUN stands for the call.
type placement struct {
	name, line string
	// background lines are brought to the foreground once the command runs.
	background bool
	// The shell ignores Ctrl-Z during a command substitution.
	substitution bool
}

var placements = []placement{
	{name: "alone", line: "RUN"},
	{name: "first in a pipeline", line: "RUN | sh pager"},
	{name: "first with redirected output", line: "RUN >/dev/null 2>&1 | sh pager"},
	{name: "in the middle", line: "true | RUN | sh pager"},
	{name: "last", line: "sh pager | RUN"},
	{name: "nested", line: "$DLM run outer -- RUN | sh pager"},
	{name: "background pipeline", line: "RUN | sh pager &", background: true},
	{name: "subshell", line: "(RUN; true) | sh pager"},
	{name: "script", line: "LINE='RUN' bash script"},
	{name: "script in a pipeline", line: "LINE='RUN' bash script | sh pager"},
	{name: "pipeline in a script", line: "LINE='RUN | sh pager' bash script"},
	{name: "substitution", line: "x=$(RUN)", substitution: true},
	{name: "pipeline in a substitution", line: "x=$(RUN | sh pager)", substitution: true},
}

// session is a shell on a terminal, with a command that runs under the lock k.
type session struct {
	*terminal
	placement
	dir, store   string
	command, dlm int // process ids
}

func newSession(t *testing.T, p placement, shell ...string) *session {
	s := &session{placement: p, dir: t.TempDir(), store: newStore(t)}
	for name, text := range sessionScripts {
		s.create(t, name, text)
	}
	s.terminal = onTerminal(t, s.store, "env", append([]string{"-C", s.dir}, shell...)...)
	return s
}

func interactive(t *testing.T, p placement) *session {
	s := newSession(t, p, "bash", "--norc", "--noprofile", "-i")
	s.await("$ ")
	return s
}

func (s *session) create(t testing.TB, name, text string) {
	if err := os.WriteFile(filepath.Join(s.dir, name), []byte(text), 0o600); err != nil {
		t.Fatal(err)
	}
}

func (s *session) hasPager() bool { return strings.Contains(s.line, "sh pager") }

// start enters the placement's line, and waits until its processes are ready.
func (s *session) start(run string) {
	s.t.Helper()
	s.write(strings.ReplaceAll(s.line, "RUN", run) + "\n")
	s.awaitCommand()
	if s.background {
		s.resume()
	}
}

func (s *session) awaitCommand() {
	s.t.Helper()
	report := regexp.MustCompile(`command (\d+) of (\d+);`)
	eventually(s.t, func() bool { return report.MatchString(s.text()) })
	ids := report.FindStringSubmatch(s.text())
	s.command, _ = strconv.Atoi(ids[1])
	s.dlm, _ = strconv.Atoi(ids[2])
	s.await(ids[0])
	eventually(s.t, func() bool { return !s.hasPager() || fileExists(filepath.Join(s.dir, "pager-ready")) })
}

func (s *session) resume() {
	s.t.Helper()
	s.write("fg\n")
	group, err := syscall.Getpgid(s.command)
	if err != nil {
		s.t.Fatal(err)
	}
	s.awaitForeground(group)
	awaitState(s.t, s.command, 'S')
}

// order writes a line to the FIFO of the command or the pager.
func (s *session) order(fifo, line string) {
	s.t.Helper()
	f, err := os.OpenFile(filepath.Join(s.dir, fifo), os.O_WRONLY|syscall.O_NONBLOCK, 0)
	if err != nil {
		s.t.Fatalf("%v:\n%s", err, s.text())
	}
	defer f.Close()
	fmt.Fprintln(f, line)
}

// takeTurns has the pager and the command read a line each from the terminal.
func (s *session) takeTurns(round string) {
	s.t.Helper()
	if s.hasPager() {
		s.order("page", "read")
		s.write("p" + round + "\n")
		s.await("pager got p" + round)
	}
	s.order("go", "read")
	s.write("c" + round + "\n")
	s.await("command got c" + round)
}

func (s *session) quitPager() {
	if s.hasPager() {
		s.order("page", "exit")
	}
}

func (s *session) awaitRelease() {
	s.t.Helper()
	eventually(s.t, func() bool { return len(get(s.t, s.store, "k").Holders) == 0 })
}

// finish waits for the prompt and checks the line's exit status.
func (s *session) finish(status int) {
	s.t.Helper()
	s.await("$ ")
	s.write("echo status $?.\n")
	s.await(fmt.Sprintf("status %d.", status))
	s.awaitRelease()
}

func forEachPlacement(t *testing.T, test func(*testing.T, *session)) {
	t.Parallel()
	for _, p := range placements {
		t.Run(p.name, func(t *testing.T) {
			t.Parallel()
			test(t, interactive(t, p))
		})
	}
}

const runCommand = "$DLM run k -- sh command"

func TestPipelineSharesTheTerminal(t *testing.T) {
	forEachPlacement(t, func(t *testing.T, s *session) {
		s.start(runCommand)
		s.takeTurns("1")
		s.takeTurns("2")
		if strings.Contains(s.text(), "Stopped") {
			t.Fatalf("the job was suspended:\n%s", s.text())
		}
		s.write(ctrlZ)
		if !s.substitution {
			s.await("Stopped")
			s.await("$ ")
			awaitState(t, s.command, 'T')
			s.resume()
		}
		s.takeTurns("3")
		s.order("go", "exit")
		s.quitPager()
		s.finish(0)
	})
}

func TestPipelineEndsAtCtrlC(t *testing.T) {
	forEachPlacement(t, func(t *testing.T, s *session) {
		s.start(runCommand)
		s.write(ctrlC)
		s.finish(130)
		if strings.Contains(s.text(), "went on") {
			t.Errorf("the script went on:\n%s", s.text())
		}
	})
}

// After a loss the command's descendants are stopped, and the rest of the job is left alone.
func TestPipelineSurvivesItsCommand(t *testing.T) {
	forEachPlacement(t, func(t *testing.T, s *session) {
		tree := newTree(t)
		args := tree.Args("child", "orphan", "daemon", "ready", "stay")
		for i, arg := range args {
			args[i] = display.ShellQuote(arg)
		}
		s.create(t, "tree", `echo "command $$ of 0;" >/dev/tty; exec `+strings.Join(args, " "))
		s.start("$DLM run --ttl 9s k -- sh tree")
		tree.Await("command", "child", "orphan", "daemon")
		ok(t, s.store, "release", "--force", "k")
		tree.Gone()
		if s.hasPager() {
			s.order("page", "read")
			s.write("p\n")
			s.await("pager got p")
			s.quitPager()
		}
		s.await("$ ")
	})
}

func TestPipelineInterruptArrivesOnce(t *testing.T) {
	t.Parallel()
	s := interactive(t, placement{line: "RUN | (trap '' INT; sh pager)"})
	s.create(t, "count", "")
	s.start(runCommand)
	s.write(ctrlC)
	s.await("interrupt 1")
	// dlm forwards in order, so the command has seen any repetition when it dies of SIGTERM.
	if err := syscall.Kill(s.dlm, syscall.SIGTERM); err != nil {
		t.Fatal(err)
	}
	s.awaitRelease()
	s.quitPager()
	s.finish(0)
	if strings.Contains(s.text(), "interrupt 2") {
		t.Errorf("Ctrl-C was repeated:\n%s", s.text())
	}
}

func TestPipelineForwardsSignalsToTheCommandOnly(t *testing.T) {
	t.Parallel()
	for _, sig := range []syscall.Signal{syscall.SIGINT, syscall.SIGTERM} {
		t.Run(sig.String(), func(t *testing.T) {
			t.Parallel()
			s := interactive(t, placement{line: `(RUN; echo "code $?" >&2) | sh pager`})
			s.start(runCommand)
			if err := syscall.Kill(s.dlm, sig); err != nil {
				t.Fatal(err)
			}
			s.await(fmt.Sprint("code ", exitSignal+int(sig)))
			s.quitPager()
			s.finish(0)
		})
	}
}

// timeout(1) moves to a process group of its own, which Ctrl-C does not reach.
func TestPipelineInterruptsACommandThatLeftTheGroup(t *testing.T) {
	t.Parallel()
	s := interactive(t, placement{line: "RUN | sh pager"})
	s.start("$DLM run k -- timeout 1000 sh leader")
	s.write(ctrlC)
	s.finish(130)
}

// Without a shell that could resume it, Ctrl-Z does not suspend a job.
func TestPipelineWithoutJobControl(t *testing.T) {
	t.Parallel()
	s := newSession(t, placement{line: "sh pager"}, "sh", "-c", runCommand+" | sh pager")
	s.awaitCommand()
	s.takeTurns("1")
	s.write(ctrlZ)
	s.takeTurns("2")
	s.order("go", "exit")
	s.quitPager()
	s.expect(0)
}

// The supervisor is outside the suspended job, and stops the command before the lock expires.
func TestPipelineSuspendedForTooLong(t *testing.T) {
	t.Parallel()
	s := interactive(t, placement{line: "RUN | sh pager"})
	s.start("$DLM run --ttl 9s k -- sh command")
	next := queue(t, s.store, "k")
	s.write(ctrlZ)
	s.await("Stopped")
	next.tree.Await("command")
	if err := syscall.Kill(s.command, 0); err != syscall.ESRCH {
		t.Errorf("signalling the old command returned %v, want ESRCH", err)
	}
	next.let()
}

func TestPipelineIntoLessKeepsRenewing(t *testing.T) {
	t.Parallel()
	if _, err := exec.LookPath("less"); err != nil {
		drivertest.Skip(t, "less is not installed")
	}
	s := interactive(t, placement{line: "RUN | less -d"})
	s.create(t, "long", "seq 1000 1999; exec sh command")
	s.start("$DLM run --ttl 9s k -- sh long")
	s.write("500g")
	s.await("1499")
	previous := int64(math.MaxInt64)
	eventually(t, func() (renewed bool) {
		holders := get(t, s.store, "k").Holders
		if len(holders) == 0 {
			t.Fatalf("the lock expired:\n%s", s.text())
		}
		renewed, previous = holders[0].Remaining > previous, holders[0].Remaining
		return renewed
	})
	s.order("go", "exit")
	s.awaitRelease()
	s.write("q")
	s.finish(0)
}
