package main

import (
	"fmt"
	"os"
	"regexp"
	"testing"

	"github.com/go-dlm/dlm/examples/internal/programtest"
)

func TestMain(m *testing.M) { programtest.Main(m) }

// With all defaults, the shards follow the workers, and the counters survive each change.
func TestWorkersComeAndGo(t *testing.T) {
	t.Parallel()
	share := func(id string, n int) string { return fmt.Sprintf(` %s \[\d+( \d+){%d}\]`, id, n-1) }
	want := regexp.MustCompile(`^` +
		`a starts .*:` + share("a", 12) + `\n` +
		`b joins .*:` + share("a", 6) + share("b", 6) + `\n` +
		`c joins .*:` + share("a", 4) + share("b", 4) + share("c", 4) + `\n` +
		`a leaves .*:` + share("b", 6) + share("c", 6) + `\n` +
		`b is killed .*:` + share("c", 12) + `\n` +
		`[1-9]\d* numbers on 12 shards, none missing or repeated\n$`)
	if r := programtest.Run(t); r.Code != 0 || !want.MatchString(r.Stdout) {
		t.Errorf("%+v", r)
	}
}

func TestCheck(t *testing.T) {
	t.Parallel()
	for want, numbers := range map[string][]int{
		"<nil>":                           {newOwner, 1, 2, newOwner, 3},
		"shard 0 has 3 in the place of 2": {newOwner, 1, 3},
		"shard 0 has 1 in the place of 2": {newOwner, 1, newOwner, 1},
	} {
		s := settings{dir: t.TempDir(), shards: 1}
		records, err := s.records(0)
		if err != nil {
			t.Fatal(err)
		}
		defer records.Close()
		for _, n := range numbers {
			if err := records.Append(1, n); err != nil {
				t.Fatal(err)
			}
		}
		if got := fmt.Sprint(s.check()); got != want {
			t.Errorf("%s, want %s", got, want)
		}
	}
}

// Ctrl-C ends all processes.
func TestInterrupted(t *testing.T) {
	t.Parallel()
	p := programtest.Start(t, "-ttl", "1h")
	p.Await(t, "b joins")
	if code := p.Signal(t, os.Interrupt); code != 1 {
		t.Errorf("exit code %d, want 1", code)
	}
}

func TestUsage(t *testing.T) {
	t.Parallel()
	for _, args := range [][]string{{"-shards", "2"}, {"-ttl", "1ms"}, {"-worker", "a"}, {"-nonsense"}, {"extra"}} {
		if r := programtest.Run(t, args...); r.Code == 0 || r.Stderr == "" || r.Stdout != "" {
			t.Errorf("%q: %+v", args, r)
		}
	}
}
