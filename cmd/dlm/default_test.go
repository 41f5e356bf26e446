package main

import (
	"strings"
	"testing"
)

// A login shell often sets XDG_STATE_HOME, and cron does not.
func TestTwoDefaultFilesCauseAWarning(t *testing.T) {
	t.Parallel()
	const warning = "do not exclude each other"
	for _, order := range [][]string{{"shell", "cron"}, {"cron", "shell"}} {
		home := t.TempDir()
		state := map[string]string{"shell": home + "/state"}
		for i, name := range []string{order[0], order[0], order[1], order[0]} {
			p := prepare(t, "", "run", "-q", "k", "--", "true")
			p.Env = environ("HOME="+home, "XDG_STATE_HOME="+state[name])
			p.start().expect(0)
			msg := p.stderr.String()
			namesBoth := strings.Contains(msg, home+"/state/dlm/locks.db") && strings.Contains(msg, home+"/.local/state/dlm/locks.db")
			if i < 2 && msg != "" || i >= 2 && (!namesBoth || !strings.Contains(msg, warning)) {
				t.Errorf("%s, run %d: %s printed %q", order, i, name, msg)
			}
		}
		p := prepare(t, "", "doctor", "--strict")
		p.Env = environ("HOME=" + home)
		if code := p.start().wait(); code == 0 || !strings.Contains(p.stdout.String(), "other file") {
			t.Errorf("doctor --strict: exit code %d: %s", code, &p.stdout)
		}
	}
}
