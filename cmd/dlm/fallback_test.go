package main

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"syscall"
	"testing"
)

func TestCrossHostFlagsWarnOfDefaultStore(t *testing.T) {
	t.Parallel()
	shards := filepath.Join(t.TempDir(), "shards")
	if err := os.WriteFile(shards, []byte("a\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for flag, value := range map[string]string{"--min-hold": "1h", "--takeover": "1h", "--shards": "1", "--shard-file": shards} {
		t.Run(flag, func(t *testing.T) {
			t.Parallel()
			home := t.TempDir()
			for i, c := range []struct {
				quiet, env string
				warns      bool
			}{
				{"-q", "DLM_BACKEND=sqlite://", false},
				{"--quiet=false", "X=", true},
				{"-q", "X=", true}, // a trial by hand does not use up the warning of the crontab
				{"-q", "X=", false},
				{"--quiet=false", "X=", true},
			} {
				key := strings.Repeat("k", i+1) // as if it named the tick
				p := prepare(t, "", "run", c.quiet, flag, value, key, "-c", "echo ran >&2")
				p.Env = environ("HOME="+home, c.env)
				p.start().says("ran\n")
				if strings.HasPrefix(flag, "--shard") {
					p.signal(syscall.SIGTERM)
				}
				p.expect(0)
				if msg := p.stderr.String(); strings.Contains(msg, "DLM_BACKEND is not set, so "+flag+" uses") != c.warns {
					t.Errorf("run %d, %+v: %s", i, c, msg)
				}
			}
		})
	}
}

func TestEmptyOrMisspeltBackendWarnsEveryTime(t *testing.T) {
	t.Parallel()
	home := t.TempDir()
	names := []string{"DLM_BACKEND_URL", "DLM_BACKED", "dlm_backend", "DML_BACKEND", "DLM_URL", "DLM_STORE"}
	for _, name := range slices.Concat(names, []string{"DLM_BACKEND"}) {
		value, want := newStore(t), name+" is set, but dlm reads only DLM_BACKEND"
		if name == "DLM_BACKEND" {
			value, want = "", "DLM_BACKEND is empty"
		}
		p := prepare(t, "", "run", "-q", "--min-hold", "1h", name, "true")
		p.Env = environ("HOME="+home, name+"="+value)
		p.start().expect(0)
		if msg := p.stderr.String(); !isMessage(msg, want) || strings.Count(msg, "\n") != 1 {
			t.Errorf("%s: %s", name, msg)
		}
	}
}

func TestRenewedLockRefusesAFallback(t *testing.T) {
	t.Parallel()
	for variable, want := range map[string]string{
		"DLM_BACKEND=":                   "DLM_BACKEND is empty",
		"DLM_BACKEND_URL=" + newStore(t): "DLM_BACKEND_URL is set",
	} {
		p := prepare(t, "", "acquire", "--max-hold", "1s", "staging")
		p.Env = environ("HOME="+t.TempDir(), variable)
		p.start().expect(exitUsage)
		if msg := p.stderr.String(); !isMessage(msg, want) {
			t.Errorf("%s: %s", variable, msg)
		}
	}
}
