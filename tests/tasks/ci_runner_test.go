package tasks_test

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
	"strconv"
	"strings"
	"syscall"
	"testing"

	"go.yaml.in/yaml/v3"
)

// ciSystem imitates the runner of a CI system.
type ciSystem struct {
	name string
	// marker is the text by which the system's recipe is found in the guide.
	marker string
	// script turns the recipe into a bash script that runs the job.
	script func(t *testing.T, recipe string) string
	cancel func(*ciJob)
}

var ciSystems = []ciSystem{
	{"github", "# .github/workflows", ciGitHubScript, func(j *ciJob) {
		_ = syscall.Kill(j.pidIn("step.pid"), syscall.SIGINT) // only the step's first process
	}},
	{"gitlab", "# .gitlab-ci.yml", ciGitLabScript, func(j *ciJob) {
		_ = syscall.Kill(-j.cmd.Process.Pid, syscall.SIGTERM) // the script's process group
	}},
}

// ciGitHubWorker runs each step in a shell of its own, and reads its output to the end.
const ciGitHubWorker = `export GITHUB_ENV=$PWD/github.env
: >"$GITHUB_ENV"
status=0
mkfifo output
step() {
	cat output &
	bash -c 'echo $$ >step.pid; exec bash -e -c "$0"' "$1" >output 2>&1
	code=$?
	wait
	[ $status = 0 ] && status=$code
	while read -r line; do export "$line"; done <"$GITHUB_ENV"
}
`

// ciConditions translates the values of a step's "if".
var ciConditions = map[string]string{"": "[ $status = 0 ]", "always() && env.LOCK != ''": `[ -n "$LOCK" ]`}

func ciGitHubScript(t *testing.T, recipe string) string {
	var workflow struct {
		Jobs map[string]struct{ Steps []struct{ If, Run string } }
	}
	if err := yaml.Unmarshal([]byte(recipe), &workflow); err != nil {
		t.Fatal(err)
	}
	var script strings.Builder
	for _, step := range workflow.Jobs["e2e"].Steps {
		condition, known := ciConditions[step.If]
		if !known {
			t.Fatalf("unknown condition %q", step.If)
		}
		fmt.Fprintf(&script, "%s && step '%s'\n", condition, strings.ReplaceAll(step.Run, "'", `'\''`))
	}
	return ciGitHubWorker + script.String() + "exit $status\n"
}

// ciGitLabScript runs all lines in one shell, which exits at the first failure.
func ciGitLabScript(t *testing.T, recipe string) string {
	var jobs map[string]struct{ Script []string }
	if err := yaml.Unmarshal([]byte(recipe), &jobs); err != nil {
		t.Fatal(err)
	}
	return "set -eo pipefail\n" + strings.Join(jobs["e2e"].Script, "\n") + "\n"
}

// ciStep is deploy.sh and test.sh. It logs its use of the environment until the test lets
// it finish. After a signal, it uses the environment a little longer to clean up.
const ciStep = `#!/bin/sh
step=$(basename "$0" .sh)
use() { echo "$JOB $step $1" >>"$ENVIRONMENTS/staging$DLM_ITEM"; }
trap 'use signal; for i in 1 2 3 4 5; do sleep 0.1; use cleanup; done; use clean; exit 1' INT TERM
use work
echo "in $step"
until [ -e "$step.done" ]; do sleep 0.1; use work; done
exit "$(cat "$step.done")"
`

// ciJob is a running job. Its directory is its checkout.
type ciJob struct{ *process }

func (j *ciJob) create(name, text string) {
	j.t.Helper()
	// A shell writes the file. If this process did, a concurrent fork could keep it from being executed.
	write := exec.Command("sh", "-c", `printf %s "$1" >new && chmod +x new && mv new "$0"`, name, text)
	write.Dir = j.cmd.Dir
	if output, err := write.CombinedOutput(); err != nil {
		j.t.Fatalf("%v: %s", err, output)
	}
}

func (j *ciJob) pidIn(name string) int {
	j.t.Helper()
	text, err := os.ReadFile(filepath.Join(j.cmd.Dir, name))
	if err != nil {
		j.t.Fatal(err)
	}
	pid, err := strconv.Atoi(strings.TrimSpace(string(text)))
	if err != nil {
		j.t.Fatal(err)
	}
	return pid
}

// advanceTo lets the earlier steps finish, and returns when the job is in this one.
func (j *ciJob) advanceTo(step string) {
	j.t.Helper()
	if step == "test" {
		j.create("deploy.done", "0")
	}
	j.awaitOutput("in " + step)
}

// finish lets all steps finish, and returns the job's exit code.
func (j *ciJob) finish() int {
	j.t.Helper()
	j.create("deploy.done", "0")
	j.create("test.done", "0")
	return j.wait()
}
