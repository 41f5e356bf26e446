package daemon_test

import (
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/internal/daemon"
	"github.com/go-dlm/dlm/internal/daemon/access"
)

func TestNumbersAreDecimalInEverySource(t *testing.T) {
	t.Parallel()
	for _, name := range []string{"max-locks", "max-waiters", "max-streams", "total-max-locks", "total-max-waiters", "max-connections"} {
		dir := t.TempDir()
		file := filepath.Join(dir, "dlm.yaml")
		if err := os.WriteFile(file, []byte(name+": 0100\n"), 0o600); err != nil {
			t.Fatal(err)
		}
		variable := "DLM_SERVE_" + strings.ToUpper(strings.ReplaceAll(name, "-", "_"))
		for source, c := range map[string]struct {
			args []string
			env  map[string]string
		}{
			"flag":     {args: []string{"--" + name, "0100"}},
			"file":     {args: []string{"--config", file}},
			"variable": {env: map[string]string{variable: "0100"}},
		} {
			cfg := daemon.NewConfig()
			if err := cfg.Flags.Parse(append(c.args, "--data-dir", dir)); err != nil {
				t.Fatal(err)
			}
			err := cfg.Load(func(name string) (string, bool) { value, ok := c.env[name]; return value, ok })
			if got := cfg.Flags.Lookup(name).Value.String(); err != nil || got != "100" {
				t.Errorf("%s in a %s: got %s, %v", name, source, got, err)
			}
		}
	}
	// 09 is no octal number.
	if err := access.CheckFile([]byte("app:\n  certificate-names: [app]\n  max-locks: 09\n  burst: 08\n")); err != nil {
		t.Errorf("clients file: %v", err)
	}
}

func TestDebrisInPrefixes(t *testing.T) {
	t.Parallel()
	for _, prefix := range []string{"billing/\r", " billing/", "a/\nb/", "\ufeffbilling/"} {
		if access.CheckEntry("app", []string{prefix}, nil) == nil {
			t.Errorf("a new client can have the prefix %q", prefix)
		}
	}
	for _, file := range []string{" locks.db", "${NAME}.db"} {
		cfg := daemon.NewConfig()
		if err := cfg.Flags.Set("store", "sqlite://"+t.TempDir()+"/"+file); err != nil {
			t.Fatal(err)
		}
		err := cfg.Load(func(string) (string, bool) { return "", false })
		if err != nil || !slices.ContainsFunc(cfg.Warnings(), func(w string) bool { return strings.HasPrefix(w, "store: the path") }) {
			t.Errorf("%q: %v, warnings %q", file, err, cfg.Warnings())
		}
	}
}
