package main

import (
	"io"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/dlmurl"
)

func TestHelpFitsOneScreen(t *testing.T) {
	t.Parallel()
	help := ok(t, "", "--help")
	height := strings.Count(help, "\n")
	for _, name := range []string{"serve", "cluster", "ui", "verify"} { // leave room in builds without them
		if !strings.Contains(help, "\n  "+name+" ") {
			height++
		}
	}
	if height > 23 || regexp.MustCompile(`.{81}`).MatchString(help) || !strings.Contains(help, "\n  run ") {
		t.Errorf("the help and a prompt do not fit 80x24:\n%s", help)
	}
	for line, want := range map[string]string{"help urls": "redis+quorum://", "help exit-codes": "124", "run k --help": "--min-hold"} {
		if out := ok(t, "", strings.Fields(line)...); !strings.Contains(out, want) {
			t.Errorf("%s: %s", line, out)
		}
	}
}

func TestVersionFlag(t *testing.T) {
	t.Parallel()
	_, flag, _ := runDLM(t, "", "--version")
	if _, command, _ := runDLM(t, "", "version"); flag != command || !strings.HasPrefix(flag, "dlm v9.8.7 ") {
		t.Errorf("got %q and %q, want the version set by the linker", flag, command)
	}
}

func TestManPages(t *testing.T) {
	t.Parallel()
	dir := filepath.Join(t.TempDir(), "man1")
	ok(t, "", "man", dir)
	for name, want := range map[string]string{"dlm.1": "sqlite:///PATH", "dlm-run.1": "min-hold", "dlm-schema-apply.1": "grant"} {
		if page, err := os.ReadFile(filepath.Join(dir, name)); !strings.Contains(string(page), want) {
			t.Errorf("%s lacks %q: %v", name, want, err)
		}
	}
}

func TestMisplacedURLIsRedacted(t *testing.T) {
	t.Parallel()
	env := map[string]string{"DLM_BACKEND": newStore(t)}
	for _, url := range []string{"redis://u:S3CRET@host", `redis://u:S3CRET "/'S3CRET@host`, "consul://h?token=S3CRET", "host=h password='a S3CRET'"} {
		for _, line := range []string{
			"*", "doctor *", "-backend=* ls", "-backend * ls", "ls --backend*", "ls --json=*", "ls *", "get *", "get --json *",
			"help *", "release --force --json *", "extend *", "run k -w * true", "schema apply *", "completion *",
		} {
			args := strings.Fields(line)
			for i := range args {
				args[i] = strings.ReplaceAll(args[i], "*", url)
			}
			if _, out, msg := call(t.Context(), env, args...); strings.Contains(out+msg, "S3CRET") {
				t.Errorf("%q: %s%s", args, out, msg)
			}
		}
	}
	for _, key := range []string{"password:reset:a@example.com", "https://example.com/@a", "postgres://app@db/orders"} {
		if got := get(t, env["DLM_BACKEND"], key).Key; got != key {
			t.Errorf("key %q is shown as %q", key, got)
		}
	}
	if code, _, msg := call(t.Context(), env, "doctor", "redis://u:p@host"); code != 64 || !isMessage(msg, "write --backend URL") {
		t.Errorf("exit code %d: %s", code, msg)
	}
}

func TestJSONEscapesControls(t *testing.T) {
	t.Parallel()
	store, key := newStore(t), "é\u009b\u202e\u2066\x7f\U000e0001"
	if out := ok(t, store, "get", "--json", key); !strings.Contains(out, `"é\u009b\u202e\u2066\u007f\udb40\udc01"`) || get(t, store, key).Key != key {
		t.Errorf("got %q", out)
	}
}

func TestAcquireReleasesIfHandleCannotBePrinted(t *testing.T) {
	t.Parallel()
	store := newStore(t)
	closed := writerFunc(func([]byte) (int, error) { return 0, io.ErrClosedPipe })
	m := &Main{Out: closed, Err: io.Discard, LookupEnv: func(string) (string, bool) { return "", false }}
	if code := m.Run(t.Context(), []string{"acquire", "--backend", store, "k"}); code != 70 || len(get(t, store, "k").Holders) > 0 {
		t.Errorf("exit code %d, want 70 and a free key", code)
	}
}

func TestDocumentedURLsParse(t *testing.T) {
	t.Parallel()
	page, err := os.ReadFile("../../docs/urls.md")
	blocks := regexp.MustCompile("```text\n([^`]*)").FindAllStringSubmatch(string(page), -1)
	if len(blocks) < 6 {
		t.Fatalf("found %d blocks: %v", len(blocks), err)
	}
	kubeconfig := filepath.Join(t.TempDir(), "kubeconfig")
	const cluster = `{"current-context": "prod", "contexts": [{"name": "prod", "context": {"cluster": "c"}}],
		"clusters": [{"name": "c", "cluster": {"server": "https://127.0.0.1:1"}}]}`
	if err := os.WriteFile(kubeconfig, []byte(cluster), 0o600); err != nil {
		t.Fatal(err)
	}
	env := func(name string) (string, bool) {
		if name == "KUBECONFIG" {
			return kubeconfig, true
		}
		return os.LookupEnv(name)
	}
	for _, block := range blocks {
		for url := range strings.Lines(block[1]) {
			if _, err := dlmurl.Parse(url, env); err != nil {
				t.Errorf("%q: %v", url, err)
			}
		}
	}
}
