package daemon_test

import (
	"os"
	"path/filepath"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/servers"
)

// account starts nodes with one home directory and one config file.
type account struct {
	t                    *testing.T
	home, config, listen string
}

func newAccount(t *testing.T, dataDir string) *account {
	return &account{t, t.TempDir(), daemontest.File(t, "max-ttl: 1d\ndata-dir: "+dataDir+"\n"), freeAddr(t)}
}

func (a *account) serveIn(dir string, args ...string) *node {
	command := []string{"-C", dir, dlmPath, "serve", "--config", a.config, "--listen", a.listen, servers.DLMSlowCommits}
	return &node{spawn(a.t, []string{"HOME=" + a.home}, "env", append(command, args...)...), a.listen}
}

// holdAndStop leaves the key k held for a day.
func holdAndStop(t *testing.T, n *node, dir string) {
	n.stderr.Await(t, "msg=serving")
	req := driver.Request{Key: "k", Owner: "first", TTL: 24 * time.Hour, Limit: 1}
	_, err := dial(t, &remotelock.Options{Timeout: daemontest.Patience}, n.ready().addr).Acquire(t.Context(), req)
	must(t, err)
	n.signal(syscall.SIGTERM).wait(0, "the data directory is new", "dir="+dir+"\n")
}

func wantStillHeld(t *testing.T, n *node) {
	n.stderr.Await(t, "msg=serving")
	cli(t, urlOf(n.ready()))("run", "--no-wait", "k", "--", "true").wait(75)
}

func TestTildeInDataDir(t *testing.T) {
	t.Parallel()
	a, first := newAccount(t, "~/dlm"), t.TempDir()
	holdAndStop(t, a.serveIn(first), a.home+"/dlm")
	if left, _ := os.ReadDir(first); len(left) > 0 {
		t.Errorf("the working directory has %v", left)
	}
	wantStillHeld(t, a.serveIn(t.TempDir()))
}

func TestDataUnderALiteralTilde(t *testing.T) {
	t.Parallel()
	a, dir := newAccount(t, "~/dlm"), t.TempDir()
	literal := filepath.Join(dir, "~", "dlm")
	holdAndStop(t, a.serveIn(dir, "--data-dir", literal), literal)
	a.serveIn(dir).wait(78, "kept its data in "+literal, "move its directory to "+a.home+"/dlm")
	must(t, os.Rename(literal, a.home+"/dlm"))
	wantStillHeld(t, a.serveIn(dir))
}

func TestRelativeDataDir(t *testing.T) {
	t.Parallel()
	a, first, second := newAccount(t, "data"), t.TempDir(), t.TempDir()
	holdAndStop(t, a.serveIn(first), first+"/data")
	a.serveIn(second).wait(78, "set data-dir to the absolute path "+first+"/data")
	wantStillHeld(t, a.serveIn(second, "--data-dir", first+"/data"))
}

func TestTildeInTheCommandsPaths(t *testing.T) {
	t.Parallel()
	home := t.TempDir()
	must(t, os.WriteFile(home+"/token", []byte("ops"), 0o600))
	n := serve(t, "--clients-file", daemontest.File(t, daemontest.Client("ops", "permissions: [admin, read]"))).ready()
	must(t, os.WriteFile(home+"/url", []byte(urlOf(n)+"&token_file=$HOME/token"), 0o600))
	cli(t, urlOf(n), "HOME="+home, "DLM_AUTH_TOKEN_FILE=~/token")("cluster", "snapshot", "~/backup").wait(0, home+"/backup")
	cli(t, "", "HOME="+home, "DLM_BACKEND_FILE=~/url")("ls").wait(0)
	cli(t, "", "HOME="+home)("verify", "--check=~/missing").wait(64, home+"/missing")
	cli(t, urlOf(n), "HOME=")("cluster", "snapshot", "~/backup").wait(64, "HOME is not set")
}
