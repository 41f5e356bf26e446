package tasks_test

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"sync"
	"testing"

	"github.com/go-dlm/dlm"
	_ "github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/tests/servers"
)

const webGuide = "web.md"

// webSaves records each write of a revision, so that a write cannot hide an earlier one.
const webSaves = `
CREATE TABLE saves (id bigserial, name text, revision integer);
CREATE FUNCTION record() RETURNS trigger LANGUAGE plpgsql AS
	'BEGIN INSERT INTO saves (name, revision) VALUES (NEW.name, NEW.revision); RETURN NULL; END';
CREATE TRIGGER record AFTER UPDATE OF revision ON reports FOR EACH ROW EXECUTE FUNCTION record()`

// webSite has the servers and packages that the guide's programs share.
type webSite struct {
	db        *servers.Postgres
	daemon    *servers.DLM
	locks     *dlm.Manager
	pythonBin string
	nodeDir   string // its subdirectories can import the npm packages
	stepAddr  string // where the programs report their steps

	mu      sync.Mutex
	reports map[string]*webReport
}

func startWebSite(t *testing.T) *webSite {
	t.Helper()
	s := &webSite{
		db:        servers.StartPostgres(t, nil),
		daemon:    servers.StartDLMCluster(t, 1, servers.DLMConfig{Program: dlmBinary})[0],
		pythonBin: webRun(t, "../..", "scripts/python-tools.sh", "servers"),
		nodeDir:   webInstallNodePackages(t),
		reports:   make(map[string]*webReport),
	}
	s.stepAddr = servers.ServeTCP(t, s.serveStep)
	table := regexp.MustCompile(`CREATE TABLE[^']*`).FindString(block(t, webGuide, "sh", "CREATE TABLE"))
	s.db.MustDo("postgres", table+";"+webSaves)
	var err error
	s.locks, err = dlmurl.Open(t.Context(), "dlm://"+s.daemon.Addr(), nil)
	webMust(t, err)
	t.Cleanup(func() { _ = s.locks.Close(t.Context()) }) // the context has ended: the locks go with the daemon
	return s
}

// webInstallNodePackages installs Express, pg and the client into a new directory.
func webInstallNodePackages(t *testing.T) string {
	t.Helper()
	dir := t.TempDir()
	webMust(t, os.CopyFS(dir, os.DirFS("testdata/web")))
	webRun(t, dir, "npm", "ci", "--ignore-scripts", "--no-audit", "--no-fund", "--prefer-offline")
	webRun(t, "../..", "scripts/node-tools.sh")
	webRun(t, "../../clients/typescript", "node_modules/.bin/esbuild", "src/index.ts", "--bundle", "--platform=node",
		"--target=node20", "--log-level=warning", "--outfile="+filepath.Join(dir, "node_modules/dlm-client/index.js"))
	return dir
}

// webRun returns the standard output of a command.
func webRun(t *testing.T, dir, program string, args ...string) string {
	t.Helper()
	cmd := exec.CommandContext(t.Context(), program, args...)
	cmd.Dir, cmd.Stderr = dir, t.Output()
	output, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, output)
	}
	return strings.TrimSpace(string(output))
}

func webMust(t *testing.T, err error) {
	t.Helper()
	if err != nil {
		t.Fatal(err)
	}
}

// webScene is one test of one program.
type webScene struct {
	*testing.T
	*webSite
	webFramework

	peer *webService // an instance that suffers no fault, and whose locks do not expire
}

// run starts a parallel subtest.
func (s *webScene) run(name string, test func(*webScene)) {
	s.Run(name, func(t *testing.T) {
		t.Parallel()
		test(&webScene{T: t, webSite: s.webSite, webFramework: s.webFramework, peer: s.peer})
	})
}

// serveStep reads a report's name and a step. The request goes on when the connection closes.
func (s *webSite) serveStep(conn net.Conn) {
	var name, step string
	if _, err := fmt.Fscanln(bufio.NewReader(conn), &name, &step); err != nil {
		return // the process was killed
	}
	s.mu.Lock()
	report := s.reports[name]
	s.mu.Unlock()
	select {
	case <-report.reach(step):
	case <-report.scene.Context().Done():
	}
}

// webService is a running program of the guide.
type webService struct {
	*process

	addr string
}

// serve runs the page's program with edits. It also makes the program report its steps.
func (s *webScene) serve(edits []string, env ...string) *webService {
	s.Helper()
	source := edit(s.T, s.page(), slices.Concat(s.steps, edits)...)
	return s.serveSource(s.stepFunction+source, append(env, "STEP_ADDR="+s.stepAddr)...)
}

func (s *webScene) page() string { return block(s.T, webGuide, s.language, s.marker) }

func (s *webScene) serveSource(source string, env ...string) *webService {
	s.Helper()
	dir, err := os.MkdirTemp(s.nodeDir, "app")
	webMust(s.T, err)
	webMust(s.T, os.WriteFile(filepath.Join(dir, s.file), []byte(source), 0o600))
	client, err := filepath.Abs("../../clients/python/src")
	webMust(s.T, err)
	addr := servers.FreeAddr(s.T)
	_, port, _ := strings.Cut(addr, ":")

	cmd := exec.Command("sh", "-c", `PATH="$0:$PATH" exec `+s.command, s.pythonBin)
	cmd.Dir = dir
	cmd.Env = append([]string{
		"HOME=" + dir, "PYTHONPATH=" + client, "DLM_BACKEND=dlm://" + s.daemon.Addr(),
		"PGHOST=127.0.0.1", "PGPORT=" + strconv.Itoa(s.db.Port()), "PGDATABASE=postgres", "PGUSER=postgres",
		"PORT=" + port, "UVICORN_PORT=" + port, "GUNICORN_CMD_ARGS=--bind=" + addr,
	}, env...)
	service := &webService{process: startCommand(s.T, cmd), addr: addr}
	eventually(s.T, "the service responds", func() bool {
		if service.exited() {
			s.Fatal("the service has exited")
		}
		return service.post(s.Context(), "").status != 0
	})
	return service
}

// webResponse has the status 0 if the connection failed.
type webResponse struct {
	status   int
	Revision int `json:"revision"`
}

var webClient = &http.Client{Timeout: patience, Transport: &http.Transport{DisableKeepAlives: true}}

func (s *webService) post(ctx context.Context, name string) (result webResponse) {
	request, err := http.NewRequestWithContext(ctx, http.MethodPost, "http://"+s.addr+"/reports/"+name, http.NoBody)
	if err != nil {
		s.t.Error(err)
		return result
	}
	response, err := webClient.Do(request)
	if err != nil {
		return result
	}
	defer response.Body.Close()
	if response.StatusCode != http.StatusOK || json.NewDecoder(response.Body).Decode(&result) == nil {
		result.status = response.StatusCode
	}
	return result
}
