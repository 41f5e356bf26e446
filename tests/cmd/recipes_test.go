package cmd_test

import (
	"os"
	"os/exec"
	"regexp"
	"strings"
	"testing"

	"go.yaml.in/yaml/v3"

	"github.com/go-dlm/dlm/internal/testskip"
	"github.com/go-dlm/dlm/tests/servers"
)

// Each recipe in docs/guides/cron.md runs its job once on three hosts, and the other two
// succeed silently.
func TestCronRecipes(t *testing.T) {
	t.Parallel()
	data, err := os.ReadFile("../../docs/guides/cron.md")
	if err != nil {
		t.Fatal(err)
	}
	r := servers.StartRedis(t, nil)
	page := strings.NewReplacer("locks.internal", r.Addr(), "/usr/bin/dlm", binary, "/opt/report.sh", "/bin/echo").Replace(string(data))
	find := func(pattern string) string {
		match := regexp.MustCompile(pattern).FindStringSubmatch(page)
		if match == nil {
			t.Fatalf("the page has no match for %q", pattern)
		}
		return match[1]
	}
	for name, recipe := range map[string]recipe{
		"crontab": {find("```crontab\n(.*)"), []string{"/bin/sh", "-c", find(`\n0 3 \* \* \* ([^%\n]*)\n`)}},
		"systemd": {find("Environment=(.*)"), strings.Fields(find("ExecStart=(.*)"))},
		"CronJob": parseCronJob(t, find("```yaml\n([^`]*)")),
	} {
		r.MustDo("FLUSHALL")
		for host, want := range []string{"\n", "", ""} {
			cmd := exec.CommandContext(t.Context(), recipe.argv[0], recipe.argv[1:]...)
			cmd.Env = []string{recipe.env}
			if out, err := cmd.CombinedOutput(); err != nil || string(out) != want {
				t.Errorf("%s on host %d: got %q, %v, want %q", name, host, out, err, want)
			}
		}
	}
	if _, err := exec.LookPath("systemd-analyze"); err != nil {
		testskip.Skip(t, "systemd-analyze is not installed")
	}
	verify := exec.CommandContext(t.Context(), "systemd-analyze", "verify",
		writeFile(t, "nightly.service", find("nightly.service\n([^`]*)")), writeFile(t, "nightly.timer", find("nightly.timer\n([^`]*)")))
	if out, err := verify.CombinedOutput(); err != nil || strings.Contains(string(out), "nightly") {
		t.Errorf("systemd-analyze verify: %v\n%s", err, out)
	}
}

type recipe struct {
	env  string
	argv []string
}

func parseCronJob(t *testing.T, manifest string) recipe {
	t.Helper()
	type podSpec struct {
		Containers []struct {
			Command []string
			Env     []struct{ Name, Value string }
		}
	}
	type jobSpec struct{ Template struct{ Spec podSpec } }
	var cronJob struct {
		Spec struct {
			Job struct{ Spec jobSpec } `yaml:"jobTemplate"`
		}
	}
	if err := yaml.Unmarshal([]byte(manifest), &cronJob); err != nil {
		t.Fatal(err)
	}
	c := cronJob.Spec.Job.Spec.Template.Spec.Containers[0]
	return recipe{c.Env[0].Name + "=" + c.Env[0].Value, c.Command}
}
