package daemon_test

import (
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"regexp"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// site is the runbooks' example cluster. testdata/machines.sh has the stand-ins
// for the commands that reach its machines.
type site struct {
	t              *testing.T
	work, machines string // the operator's directory, and one with a directory for each address
	env            []string
	units          chan unitRequest
	nodes          map[string]*process // by address
	unread         []string            // the blocks of the open page that have not run
}

// unitRequest is one run of systemctl.
type unitRequest struct {
	machine, verb string
	done          chan struct{}
}

// newSite sets up the example cluster, and opens a page. All its blocks must run.
func newSite(t *testing.T, page string) *site {
	s := &site{t: t, work: t.TempDir(), machines: t.TempDir(), units: make(chan unitRequest), nodes: map[string]*process{}}
	var script strings.Builder
	for addr := range strings.FieldsSeq("10.0.0.1 10.0.0.2 10.0.0.3 10.0.0.4 10.0.1.1 10.0.1.2 10.0.1.3") {
		port := servers.PortRange(t, 2)
		fmt.Fprintf(&script, "s/=%[1]s$/=127.0.0.1:%[2]d:%[3]d/\ns#(://|,)%[1]s(:7420)?#\\1127.0.0.1:%[2]d#\n", regexp.QuoteMeta(addr), port, port+1)
	}
	must(t, os.WriteFile(filepath.Join(s.machines, "addresses.sed"), []byte(script.String()), 0o600))
	systemd := httptest.NewServer(http.HandlerFunc(func(_ http.ResponseWriter, r *http.Request) {
		machine, verb, _ := strings.Cut(r.URL.Path[1:], "/")
		req := unitRequest{machine, verb, make(chan struct{})}
		select {
		case s.units <- req:
			<-req.done
		case <-t.Context().Done():
		}
	}))
	t.Cleanup(systemd.Close)
	s.env = []string{"DLM=" + dlmPath, "MACHINES=" + s.machines, "SYSTEMD=" + systemd.URL, "WORK=" + s.work}

	s.unread = shellBlocks(t, "README.md")
	s.next().wait(0, "locked")
	s.awaitReady("10.0.0.1 10.0.0.2 10.0.0.3")
	s.unread = append(s.unread, shellBlocks(t, page)...)
	t.Cleanup(func() {
		if len(s.unread) > 0 && !t.Failed() {
			t.Errorf("these commands of %s did not run: %q", page, s.unread)
		}
	})
	return s
}

func shellBlocks(t *testing.T, page string) (blocks []string) {
	text, err := os.ReadFile(filepath.Join("../../docs/runbooks", page))
	must(t, err)
	for _, match := range regexp.MustCompile("(?s)```sh\n(.*?)```").FindAllStringSubmatch(string(text), -1) {
		blocks = append(blocks, match[1])
	}
	return blocks
}

// next runs the page's next block.
func (s *site) next() *process {
	s.t.Helper()
	block := s.unread[0]
	s.unread = s.unread[1:]
	return s.sh(block)
}

// sh runs commands to their end or first failure. DLM_BACKEND is kept for the next.
func (s *site) sh(commands string) *process {
	s.t.Helper()
	p := spawn(s.t, s.env, "bash", "-ec",
		"source testdata/machines.sh; cd $WORK; touch .env; source .env\n"+commands+"\ndeclare -p DLM_BACKEND >.env")
	for timeout := time.After(2 * rig.Timeout); ; {
		select {
		case req := <-s.units:
			s.systemctl(req)
		case <-p.exited:
			return p
		case <-timeout:
			s.t.Fatalf("these commands did not end:\n%s", commands)
		}
	}
}

// systemctl does what the packaged unit would.
func (s *site) systemctl(req unitRequest) {
	defer close(req.done)
	root, running := filepath.Join(s.machines, req.machine), s.nodes[req.machine]
	switch verb := req.verb; {
	case verb == "daemon-reload":
	case running != nil && strings.HasPrefix(verb, "reload"):
		s.serve(root, "--check").wait(0)
		running.signal(syscall.SIGHUP)
	case verb == "stop", verb == "restart":
		if running != nil {
			running.signal(syscall.SIGTERM).wait(0)
			delete(s.nodes, req.machine)
		}
		if verb == "restart" {
			s.start(req.machine)
		}
	case running == nil && (verb == "start" || verb == "enable" || verb == "reload-or-restart"):
		s.start(req.machine)
	default:
		s.t.Fatalf("unexpected systemctl %s on %s", verb, req.machine)
	}
}

func (s *site) serve(root string, args ...string) *process {
	env := []string{"STATE_DIRECTORY=" + filepath.Join(root, "var/lib/dlm")}
	return spawn(s.t, env, dlmPath, append([]string{"serve", "--config", filepath.Join(root, "etc/dlm/dlm.yaml")}, args...)...)
}

func (s *site) start(machine string) {
	s.nodes[machine] = s.serve(filepath.Join(s.machines, machine))
	s.nodes[machine].stderr.Await(s.t, `msg=serving addr=(\S+)`)
}

func (s *site) awaitReady(machines string) {
	s.t.Helper()
	s.sh("for m in " + machines + "; do curl -fsS --retry 60 --retry-delay 1 --cacert locks/ca.crt https://$m:7420/readyz; done").wait(0)
}

// crash kills the nodes on these machines.
func (s *site) crash(machines ...string) {
	s.t.Helper()
	for _, machine := range machines {
		s.nodes[machine].signal(syscall.SIGKILL).wait(-1)
		delete(s.nodes, machine)
	}
}
