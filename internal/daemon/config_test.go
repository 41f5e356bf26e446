package daemon

import (
	"fmt"
	"slices"
	"strings"
	"testing"

	_ "github.com/go-dlm/dlm/history/sqlitejournal" // as in the command
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
)

// The tests must not find the data of whoever runs them.
func init() {
	accountHome = func(env func(string) (string, bool)) string {
		home, _ := env("ACCOUNT_HOME")
		return home
	}
}

func load(t *testing.T, env map[string]string, args ...string) (*Config, error) {
	c := NewConfig()
	daemontest.Must(t, c.Flags.Parse(args))
	return c, c.Load(func(name string) (string, bool) {
		if name == "HOME" {
			return "/home/user", true
		}
		value, ok := env[name]
		return value, ok
	})
}

const sampleConfig = "max-locks: 1\nmax-waiters: 1\nmax-streams: 1\nallowed-hosts:\n  - a\n  - b\n"

func TestPrecedenceAndEncodings(t *testing.T) {
	want := []string{"data-dir: /home/user/.local/state/dlm/raft", "allowed-hosts: [a,b]", "max-locks: 3", "max-waiters: 2", "max-streams: 1"}
	for _, text := range []string{sampleConfig, "\uFEFF" + sampleConfig, strings.ReplaceAll(sampleConfig, "\n", "\r\n")} {
		env := map[string]string{"DLM_SERVE_CONFIG": daemontest.File(t, text), "DLM_SERVE_MAX_LOCKS": "2", "DLM_SERVE_MAX_WAITERS": "2\r"}
		c, err := load(t, env, "--max-locks=3")
		if got := c.Summary(); err != nil || !slices.Equal(got, want) {
			t.Errorf("%q: got %q, %v", text, got, err)
		}
	}
}

func TestAllErrorsAreReported(t *testing.T) {
	file := daemontest.File(t, "max_ttl: 1h\nmax-wait: soon\nlog-level: loud\ntls-key: k\nmax-locks: 0\n")
	_, err := load(t, map[string]string{"DLM_SERVE_AWAIT_ADD": "maybe", "DLM_SERVE_STORE": ""}, "--config", file, "--clients-file", daemontest.File(t, "a: {}"))
	want := []string{
		`line 1: unknown setting "max_ttl"; did you mean "max-ttl"?`, `line 2: max-wait: "soon" is not a duration`, `log-level is "loud"`,
		"tls-cert and tls-key", "max-locks is 0", "DLM_SERVE_AWAIT_ADD", `client "a"`, "DLM_SERVE_STORE is empty",
	}
	daemontest.WantText(t, fmt.Sprint(err), want...)
	if lines := strings.Count(fmt.Sprint(err), "\n") + 1; lines != len(want) {
		t.Errorf("%d problems, want %d:\n%v", lines, len(want), err)
	}
}

func TestValidation(t *testing.T) {
	const valid = "<nil>"
	for _, c := range [][2]string{
		{"", valid},
		{"--config ../../packaging/dlm.yaml", valid},
		{"--listen [::1]:1", valid},
		{"--listen 7420", "must be HOST:PORT"},
		{"--listen :7420", "beyond loopback"},
		{"--listen 0.0.0.0:7420 --clients-file " + daemontest.File(t, daemontest.Client("a")), "beyond loopback"},
		{"--listen :7420 --insecure-listen", valid},
		{"--peer-listen 192.0.2.1:7421 --insecure-listen", "insecure-peers"},
		{"--peer-listen 192.0.2.1:7421 --insecure-peers", valid},
		{"--clients-file=", "clients-file is empty"},
		{"--config " + daemontest.File(t, ""), "the file is empty"},
		{"--peers=", "peers is empty"},
		{"--peer-cert c", "must be set together"},
		{"--tls-client-ca c", "needs tls-cert"},
		{"--data-dir config.go", "not a directory"},
		{"--restore config.go", "not a valid snapshot"},
		{"--store= --data-dir d", "data-dir is a Raft setting"},
	} {
		_, err := load(t, nil, strings.Fields(c[0])...)
		if !strings.Contains(fmt.Sprint(err), c[1]) {
			t.Errorf("%s: got %v, want %s", c[0], err, c[1])
		}
	}
}

func FuzzConfigFile(f *testing.F) {
	f.Add(sampleConfig)
	f.Add("peers: &a [*a]\nmax-ttl: 1h\n---\n")
	f.Fuzz(func(t *testing.T, text string) {
		c := NewConfig()
		if len(c.applyYAML([]byte(text)))+len(c.checkRanges()) == 0 && (c.perClient.MaxTTL <= 0 || c.perClient.MaxLocks < 1) {
			t.Errorf("accepted %+v", c.perClient)
		}
	})
}
