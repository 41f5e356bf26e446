package tasks_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/tests/servers"
)

// ciScene is a store, the environments, and the script of the jobs that use them.
type ciScene struct {
	t      *testing.T
	script string
	addr   string         // of the store
	link   *servers.Proxy // between the first job and the store
	dir    string         // has a log for each environment
}

func ciNewScene(t *testing.T, script string) *ciScene {
	addr := servers.StartRedis(t, nil).Addr()
	return &ciScene{t: t, script: script, addr: addr, link: servers.StartProxy(t, addr), dir: t.TempDir()}
}

// scene runs the system's recipe from the guide, with the edits applied.
func (c ciSystem) scene(t *testing.T, edits ...string) *ciScene {
	return ciNewScene(t, c.script(t, edit(t, block(t, "ci.md", "yaml", c.marker), edits...)))
}

func (s *ciScene) start(name, addr string, env ...string) *ciJob {
	cmd := exec.Command("bash", "-c", s.script)
	cmd.Dir = s.t.TempDir()
	cmd.Env = append(env, "JOB="+name, "ENVIRONMENTS="+s.dir, "DLM_BACKEND=redis://"+addr)
	j := &ciJob{&process{t: s.t, cmd: cmd}}
	j.create("deploy.sh", ciStep)
	j.create("test.sh", ciStep)
	j.process = startCommand(s.t, cmd)
	return j
}

// contend returns a job that is in the step, and another that waits for it.
func (s *ciScene) contend(step string, env ...string) (first, second *ciJob) {
	first = s.start("first", s.link.Addr(), env...)
	first.advanceTo(step)
	second = s.start("second", s.addr)
	second.awaitOutput("waiting for")
	return first, second
}

var ciOwnerPid = regexp.MustCompile(`"owner": ?"[^"]*:(\d+)/`)

// renewer returns the background process that holds the lock.
func (s *ciScene) renewer() *os.Process {
	get := start(s.t, nil, dlmBinary, "get", "--json", "--connect-timeout=1m", "--backend=redis://"+s.addr, "staging")
	get.wait()
	match := ciOwnerPid.FindStringSubmatch(get.output())
	if match == nil {
		s.t.Fatal("nobody holds the lock")
	}
	pid, _ := strconv.Atoi(match[1]) // it has only digits
	p, _ := os.FindProcess(pid)      // never fails on Unix
	s.t.Cleanup(func() { p.Kill() })
	return p
}

func (s *ciScene) log(environment string) string {
	text, _ := os.ReadFile(filepath.Join(s.dir, environment)) // empty before its first use
	return string(text)
}

// users returns the jobs in the order in which they used the environment. A job appears
// twice if it has shared the environment with another.
func (s *ciScene) users(environment string) []string {
	var jobs []string
	for line := range strings.Lines(s.log(environment)) {
		jobs = append(jobs, strings.Fields(line)[0])
	}
	return slices.Compact(jobs)
}

// succeed has the second job work for a while and finish.
func (s *ciScene) succeed(second *ciJob) {
	s.t.Helper()
	second.advanceTo("deploy")
	eventually(s.t, "the second job works", func() bool { return strings.Count(s.log("staging"), "second") > 10 })
	if code := second.finish(); code != 0 {
		s.t.Errorf("the second job exits with %d", code)
	}
}

func (s *ciScene) wantTurns() {
	s.t.Helper()
	if users := s.users("staging"); !slices.Equal(users, []string{"first", "second"}) {
		s.t.Errorf("the environment was used by %v", users)
	}
}

func ciEachSystem(t *testing.T, test func(*testing.T, ciSystem)) {
	t.Parallel()
	for _, system := range ciSystems {
		t.Run(system.name, func(t *testing.T) {
			t.Parallel()
			test(t, system)
		})
	}
}

// ciEachStep runs a test for each step that uses the environment.
func ciEachStep(t *testing.T, test func(t *testing.T, system ciSystem, step string)) {
	ciEachSystem(t, func(t *testing.T, system ciSystem) {
		for _, step := range []string{"deploy", "test"} {
			t.Run(step, func(t *testing.T) {
				t.Parallel()
				test(t, system, step)
			})
		}
	})
}

const (
	// ciShortTTL is for faults after which the lock has to expire.
	ciShortTTL = "DLM_TTL=9s"
	// ciLongTTL exceeds the test's patience, so only a release lets the second job start.
	ciLongTTL = "DLM_TTL=1h"
)

func TestCIWithDefaults(t *testing.T) {
	t.Parallel()
	scenes := make(map[*ciScene][2]*ciJob)
	for _, system := range ciSystems {
		s := system.scene(t)
		first, second := s.contend("deploy")
		scenes[s] = [2]*ciJob{first, second}
	}
	time.Sleep(31 * time.Second) // more than the TTL
	for s, jobs := range scenes {
		if code := jobs[0].finish(); code != 0 {
			t.Errorf("the first job exits with %d", code)
		}
		s.succeed(jobs[1])
		s.wantTurns()
	}
}

func TestCIJobEnds(t *testing.T) {
	ciEachStep(t, func(t *testing.T, system ciSystem, step string) {
		for name, tt := range map[string]struct {
			end     func(*ciJob)
			signals int
		}{
			"cancelled":     {system.cancel, 1},
			"runner killed": {func(j *ciJob) { j.signal(syscall.SIGKILL) }, 1},
			"steps killed":  {(*ciJob).kill, 0},
			"step fails":    {func(j *ciJob) { j.create(step+".done", "1") }, 0},
		} {
			t.Run(name, func(t *testing.T) {
				s := system.scene(t)
				first, second := s.contend(step, ciLongTTL)
				tt.end(first)
				s.succeed(second)
				s.wantTurns()
				log := s.log("staging")
				if strings.Count(log, "signal\n") != tt.signals || strings.Count(log, "clean\n") != tt.signals || first.wait() == 0 {
					t.Errorf("want a failed job, and %d signals and cleanups:\n%s", tt.signals, log)
				}
			})
		}
	})
}

func TestCIJobCancelledWhileItWaits(t *testing.T) {
	ciEachSystem(t, func(t *testing.T, system ciSystem) {
		s := system.scene(t)
		first := s.start("first", s.addr)
		first.advanceTo("deploy")
		cancelled := s.start("cancelled", s.addr, ciLongTTL)
		cancelled.awaitOutput("waiting for")
		system.cancel(cancelled)
		cancelled.kill() // GitHub does so if the step ignores the signal
		second := s.start("second", s.addr)
		first.finish()
		s.succeed(second)
		s.wantTurns()
	})
}

func TestCIJobLosesItsLock(t *testing.T) {
	ciEachStep(t, func(t *testing.T, system ciSystem, step string) {
		for name, tt := range map[string]struct {
			fault func(*ciScene, *ciJob)
			code  int
		}{
			"store cut off":  {func(s *ciScene, _ *ciJob) { s.link.Blackhole() }, 79},
			"renewer killed": {func(s *ciScene, _ *ciJob) { s.renewer().Kill() }, 79},
			"renewer paused": {func(s *ciScene, _ *ciJob) { s.renewer().Signal(syscall.SIGSTOP) }, 79},
			"host dies": {func(s *ciScene, j *ciJob) {
				s.renewer().Signal(syscall.SIGSTOP)
				j.kill()
			}, -1},
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				s := system.scene(t)
				first, second := s.contend(step, ciShortTTL)
				tt.fault(s, first)
				s.succeed(second)
				if code := first.finish(); code != tt.code {
					t.Errorf("the first job exits with %d, want %d", code, tt.code)
				}
				s.wantTurns()
			})
		}
	})
}

// The step can run for a moment when the host wakes, as the guide says.
func TestCIHostFreezes(t *testing.T) {
	ciEachStep(t, func(t *testing.T, system ciSystem, step string) {
		s := system.scene(t)
		first, second := s.contend(step, ciShortTTL)
		renewer := s.renewer()
		renewer.Signal(syscall.SIGSTOP)
		first.pause()
		second.advanceTo("deploy")
		s.wantTurns()
		renewer.Signal(syscall.SIGCONT)
		first.resume()
		if code := first.wait(); code != 79 || step == "deploy" && strings.Contains(first.output(), "in test") {
			t.Errorf("the first job went on, and exits with %d", code)
		}
		s.succeed(second)
	})
}

func TestCIPool(t *testing.T) {
	t.Parallel()
	s := ciNewScene(t, "set -e\n"+block(t, "ci.md", "sh", "--any"))
	var jobs []*ciJob
	for i := range 3 {
		jobs = append(jobs, s.start(strconv.Itoa(i), s.addr))
		jobs[i].advanceTo("deploy")
	}
	last := s.start("3", s.addr)
	last.awaitOutput("waiting for")
	jobs[1].finish()
	last.advanceTo("deploy")
	var turns []string
	for _, item := range []string{"blue", "green", "red"} {
		turns = append(turns, strings.Join(s.users("staging"+item), " then "))
	}
	if slices.Sort(turns); !slices.Equal(turns, []string{"0", "1 then 3", "2"}) {
		t.Errorf("the environments were used by %q", turns)
	}
}

func TestCIWithoutProtection(t *testing.T) {
	ciEachSystem(t, func(t *testing.T, system ciSystem) {
		unchecked := []string{`dlm check "$LOCK" -- `, ""}
		for name, edits := range map[string][]string{
			"no lock":  append([]string{"dlm acquire", "true", "dlm release", "true"}, unchecked...),
			"no check": unchecked,
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				s := system.scene(t, edits...)
				s.start("first", s.link.Addr(), ciShortTTL).advanceTo("deploy")
				s.link.Blackhole()
				s.start("second", s.addr)
				eventually(t, "the jobs share the environment", func() bool { return len(s.users("staging")) > 2 })
			})
		}
	})
}
