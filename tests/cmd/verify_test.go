package cmd_test

import (
	"encoding/json"
	"io"
	"os"
	"path/filepath"
	"syscall"
	"testing"

	"github.com/go-dlm/dlm/internal/longtest"
	"github.com/go-dlm/dlm/tests/servers"
)

// testVerify checks that dlm verify passes every check.
func testVerify(t *testing.T, s store, stdin string) {
	t.Helper()
	p := s.start(t, "verify", "--json", "--rate=60", "--duration", longtest.Pick("1", "5"))
	if _, err := io.WriteString(p.stdin, stdin); err != nil {
		t.Fatal(err)
	}
	p.stdin.Close()
	out := p.line()
	t.Log(out)
	p.expect(0)
	var result struct {
		Grants int
		Checks []struct{ Name, Status string }
	}
	if err := json.Unmarshal([]byte(out), &result); err != nil || result.Grants == 0 || len(result.Checks) == 0 {
		t.Fatalf("got %+v, %v", result, err)
	}
	for _, check := range result.Checks {
		if check.Status != "pass" {
			t.Errorf("%s: %s", check.Name, check.Status)
		}
	}
}

// namedPipe returns a path from which the content can be read once.
func namedPipe(t *testing.T, content []byte) string {
	t.Helper()
	path := filepath.Join(t.TempDir(), "pipe")
	if err := syscall.Mkfifo(path, 0o600); err != nil {
		t.Fatal(err)
	}
	go func() { _ = os.WriteFile(path, content, 0o600) }() // the reader reports missing content
	return path
}

func TestVerifyWithSecretsFromPipes(t *testing.T) {
	t.Parallel()
	r := servers.StartRedis(t, &servers.RedisConfig{TLS: true, Args: []string{"--requirepass", "pw"}})
	ca, err := os.ReadFile(filepath.Join(r.Dir(), "ca.crt"))
	if err != nil {
		t.Fatal(err)
	}
	testVerify(t, withEnv("rediss://"+r.Addr()+"?ca="+namedPipe(t, ca), "DLM_REDIS_PASSWORD_FILE=/dev/stdin"), "pw\n")
}

func TestVerifyRejectsPostgresPipes(t *testing.T) {
	t.Parallel()
	url, entry := "postgres://u@"+silentAddr(t)+"/d", []byte("*:*:*:*:pw\n")
	withEnv(url+"?passfile="+namedPipe(t, entry)).fails(t, 64, "passfile is a pipe", "verify")
	withEnv(url, "PGPASSFILE="+namedPipe(t, entry)).fails(t, 64, "PGPASSFILE is a pipe", "verify")
}
