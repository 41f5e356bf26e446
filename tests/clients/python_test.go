package clients_test

import (
	"errors"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

// TestPython covers what the Python agent cannot express.
func TestPython(t *testing.T) {
	program, err := servers.BuildDLM(t.TempDir())
	must(t, err)
	nodes := servers.StartDLMCluster(t, 1, servers.DLMConfig{Program: program})
	c := connect(t, nodes, urlOf(servers.DLMAddrs(nodes)))

	t.Run("once outlasts its process, and excludes Go and the command", func(t *testing.T) {
		t.Parallel()
		c.runPython(t, `with client, client.once("job@tick", min_hold=600): pass`)

		once, err := dlm.NewOnce(c.manager, "job", 10*time.Minute)
		must(t, err)
		if _, err := once.Claim(t.Context(), "tick"); !errors.Is(err, dlm.ErrHeld) {
			t.Errorf("Claim = %v, want ErrHeld", err)
		}
		run := servers.ChildCommand(t.Context(), program, "--backend", c.url, "run", "--min-hold", "10m", "job@tick", "--", "true")
		run.Env = servers.ChildEnv(t.TempDir())
		if output, _ := run.CombinedOutput(); run.ProcessState.ExitCode() != 75 {
			t.Errorf("dlm run ended with %v, want a conflict: %s", run.ProcessState, output)
		}
	})

	t.Run("the expiry after once is no loss", func(t *testing.T) {
		t.Parallel()
		c.runPython(t, `
with client.once("expiry/planned", min_hold=3):
    client.acquire("expiry/lost", ttl=3)`)
		c.runPython(t, `
import json, time, urllib.request

def holds(**query):
    body = json.dumps({"prefixes": ["expiry/"], **query}).encode()
    url = "http://`+nodes[0].Addr()+`/dlm.v1.HistoryService/Query"
    request = urllib.request.Request(url, body, {"Content-Type": "application/json"})
    with urllib.request.build_opener(urllib.request.ProxyHandler({})).open(request) as response:
        return [hold["key"] for hold in json.load(response).get("holds", [])]

client.acquire_all(["expiry/planned", "expiry/lost"], wait=60).release()
for _ in range(600):  # the journal is written in the background
    if len(holds()) == 4:
        break
    time.sleep(0.1)
assert holds(lost=True) == ["expiry/lost"], holds(lost=True)`)
	})
}

// runPython runs a program that has a client of the cluster.
func (c *cluster) runPython(t *testing.T, source string) {
	t.Helper()
	python, path, err := agent.Interpreter()
	must(t, err)
	cmd := servers.ChildCommand(t.Context(), python, "-c", "import dlm_client\nclient = dlm_client.Client()\n"+source)
	cmd.Env = []string{path, "DLM_BACKEND=" + c.url}
	if output, err := cmd.CombinedOutput(); err != nil {
		t.Fatalf("python: %v\n%s", err, output)
	}
}
