// Package dashboard_test tests the web dashboard in Chromium, and the monitoring files with promtool.
package dashboard_test

import (
	"context"
	"io"
	"log"
	"net/http"
	"os"
	"os/exec"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	_ "github.com/go-dlm/dlm/backends/redislock"
	_ "github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

var dlmPath string

func TestMain(m *testing.M) {
	dir, err := os.MkdirTemp("", "dlm-dashboard-")
	if err != nil {
		log.Fatal(err)
	}
	defer os.RemoveAll(dir)
	if dlmPath, err = servers.BuildDLM(dir); err != nil {
		log.Panic(err)
	}
	m.Run()
}

type fixture struct{ rig.Fixture }

func newFixture(t *testing.T) fixture {
	t.Parallel()
	return fixture{rig.Fixture{T: t}}
}

func (f fixture) program(name string) string {
	path, err := exec.LookPath(name)
	if err != nil {
		servers.Missing(f, name+" is not installed; run scripts/install-servers.sh")
	}
	return path
}

// process is a child, which is killed with its descendants when the test ends.
type process struct {
	*exec.Cmd
	log daemontest.Log
}

func (f fixture) start(name string, args ...string) *process {
	// Chromium puts a socket here, so the path must be shorter than TempDir's.
	home, err := os.MkdirTemp("", "dlm-")
	f.Must(err)
	f.Cleanup(func() { os.RemoveAll(home) })
	ctx, cancel := context.WithCancel(context.Background())
	f.Cleanup(cancel)
	p := &process{Cmd: servers.ChildCommand(ctx, f.program(name), args...)}
	p.Env = []string{"PATH=" + os.Getenv("PATH"), "HOME=" + home, "TMPDIR=" + home}
	p.Stdout, p.Stderr, p.WaitDelay = &p.log, &p.log, 10*time.Second // unread output is then lost
	p.Cancel = func() error { return syscall.Kill(-p.Process.Pid, syscall.SIGKILL) }
	f.Must(p.Start())
	f.Cleanup(func() {
		cancel()
		if _ = p.Wait(); f.Failed() {
			f.Logf("%s %q:\n%.3000s", name, args, &p.log)
		}
	})
	return p
}

func (f fixture) wantExit(p *process, code int, phrases ...string) {
	f.Helper()
	if err := p.Wait(); p.ProcessState.ExitCode() != code {
		f.Fatalf("%q: got %v, want exit code %d", p.Args, err, code)
	}
	daemontest.WantText(f, p.log.String(), phrases...)
}

// site is a running `dlm ui` or `dlm serve`.
type site struct {
	*process
	addr, url string
}

func (f fixture) serve(args ...string) site {
	p := f.start(dlmPath, append(args, "--listen=127.0.0.1:0", "--connect-timeout=30s")...)
	addr := p.log.Await(f, `msg=serving addr=(\S+)`)
	return site{p, addr, "http://" + addr}
}

// serveRaft starts a single node and waits until it leads.
func (f fixture) serveRaft(args ...string) site {
	s := f.serve(append([]string{"serve", "--name=n1", servers.DLMSlowCommits}, args...)...)
	f.Until("the node is ready", func() bool { return f.get(s.url+"/readyz") == "ok\n" })
	return s
}

func (f fixture) backend(url string) driver.Backend {
	b, err := dlmurl.OpenBackend(f.Ctx(), url)
	f.Must(err)
	f.Cleanup(func() { b.Close() })
	return b
}

func (f fixture) manager(url, label string) *dlm.Manager {
	return f.Manage(f.backend(url), &dlm.LockConfig{Label: label})
}

// request takes headers as names and values in turn.
func (f fixture) request(method, url, body string, headers ...string) (status int, text string) {
	f.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), rig.Timeout)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	f.Must(err)
	req.Header.Set("Content-Type", "application/json")
	for i := 0; i < len(headers); i += 2 {
		req.Header.Set(headers[i], headers[i+1])
	}
	req.Host = req.Header.Get("Host")
	res, err := http.DefaultClient.Do(req)
	f.Must(err)
	defer res.Body.Close()
	data, err := io.ReadAll(res.Body)
	f.Must(err)
	return res.StatusCode, string(data)
}

func (f fixture) get(url string) string {
	_, text := f.request(http.MethodGet, url, "")
	return text
}
