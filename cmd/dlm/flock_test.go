//go:build linux

package main

import (
	"path/filepath"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/cmd/dlm/internal/proctest"
)

func TestFlockHabits(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	acquire(t, manager(t, store), "read", &dlm.AcquireOptions{Shared: true})
	for line, want := range map[string]struct {
		code     int
		out, msg string
	}{
		"lock k echo a -l --help":                 {0, "a -l --help\n", ""},
		"run k --ttl 1d -w 10 -- echo -- --ttl":   {0, "-- --ttl\n", ""},
		"run -sn read -c echo${IFS}$DLM_KEY":      {0, "read\n", ""},
		"run -q -E 0 -c false k":                  {1, "", ""},
		"run -x -n read echo":                     {75, "", "held by tester/"},
		"run -w 0 -E 3 read echo":                 {3, "", "held by"},
		"run --nonblock -q -E 0 read echo":        {0, "", ""},
		"run -q -E 0 --backend sqlite:/// k echo": {69, "", "cannot use"},
	} {
		p := prepare(t, store, strings.Fields(line)...)
		p.Env = append(p.Env, "SHELL=")
		code := p.start().wait()
		if out, msg := p.stdout.String(), p.stderr.String(); code != want.code || out != want.out || !isMessage(msg, want.msg) || want.msg == "" && msg != "" {
			t.Errorf("%s: got %d, %q, %q, want %+v", line, code, out, msg, want)
		}
	}
}

func TestRunWithoutPathOrShebang(t *testing.T) {
	t.Parallel()
	store, script := newStore(t), filepath.Join(t.TempDir(), "job")
	p := prepare(t, store, "run", "k", "sh", "-c", "exit 4")
	p.Env = []string{"DLM_BACKEND=" + store, "GORACE=atexit_sleep_ms=0"}
	p.start().expect(4)

	if err := proctest.WriteProgram(script, []byte(`read x; echo "got $x $1"; exit 5`), 0o755); err != nil {
		t.Fatal(err)
	}
	term := onTerminal(t, store, binary(), "run", "k", script, "a  b")
	term.write("input\n")
	term.await("got input a  b")
	term.expect(5)
}

func TestParseDuration(t *testing.T) {
	t.Parallel()
	for text, want := range map[string]time.Duration{
		"10": 10 * time.Second, ".5": 500 * time.Millisecond, "1d": 24 * time.Hour, "1.5d30m": 2190 * time.Minute, "1m\r": time.Minute,
		"": 0, "d": 0, "1d5": 0, "1,5": 0, "1.2.3": 0, "999999d": 0,
	} {
		if got, err := parseDuration(text); got != want || (err != nil) != (want == 0) {
			t.Errorf("%q: got %v, %v, want %v", text, got, err, want)
		}
	}
}
