//go:build compat

package compat_test

import (
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/tests/clients/agent"
	"github.com/go-dlm/dlm/tests/servers"
)

// currentSource is the repository, relative to this package.
const currentSource = "../.."

var buildAgents = sync.OnceValue(agent.Build)

// TestClientAPIs requires every fact that the clients' api programs print about a release.
func TestClientAPIs(t *testing.T) {
	forEachRelease(t, recent(oldSources), func(t *testing.T, old string) {
		must(t, buildAgents())
		for language, describe := range map[string]func(*testing.T, string) []string{"python": pythonAPI, "typescript": typeScriptAPI} {
			released, current := describe(t, old), describe(t, currentSource)
			if !slices.ContainsFunc(released, func(fact string) bool { return strings.HasPrefix(fact, "Client.lock takes") }) {
				t.Fatalf("the description of %s lacks Client.lock:\n%s", language, strings.Join(released, "\n"))
			}
			t.Logf("%s: %d facts", language, len(released))
			for _, fact := range released {
				if !slices.Contains(current, fact) {
					t.Errorf("%s: no longer true: %s", language, fact)
				}
			}
		}
	})
}

func pythonAPI(t *testing.T, source string) []string {
	python, _, err := agent.Interpreter()
	must(t, err)
	cmd := exec.CommandContext(t.Context(), python, filepath.Join(currentSource, "clients/python/tests/api.py"))
	cmd.Env = append(os.Environ(), "PYTHONPATH="+filepath.Join(source, "clients/python/src"))
	return outputLines(t, cmd)
}

func typeScriptAPI(t *testing.T, source string) []string {
	program := filepath.Join(currentSource, "clients/typescript/build/test/api.js")
	return outputLines(t, exec.CommandContext(t.Context(), "node", program, filepath.Join(source, "clients/typescript/src/index.ts")))
}

func outputLines(t *testing.T, cmd *exec.Cmd) []string {
	t.Helper()
	cmd.Stderr = t.Output()
	out, err := cmd.Output()
	if err != nil {
		t.Fatalf("%v: %v\n%s", cmd, err, out)
	}
	return strings.Split(strings.TrimSpace(string(out)), "\n")
}

// TestClientsAndDaemons runs a release's clients against the current daemon, and the reverse.
func TestClientsAndDaemons(t *testing.T) {
	forEachRelease(t, recent(oldSources), func(t *testing.T, old string) {
		must(t, buildAgents())
		build := t.TempDir()
		outputLines(t, exec.CommandContext(t.Context(), filepath.Join(currentSource, "clients/typescript/node_modules/.bin/tsc"),
			"-p", filepath.Join(old, "clients/typescript"), "--noCheck", "--outDir", build,
			"--typeRoots", filepath.Join(currentSource, "clients/typescript/node_modules/@types")))
		for name, v := range map[string]struct {
			daemon  string
			command func(agent.Language) (*exec.Cmd, error)
		}{
			"released clients": {newBinary, func(l agent.Language) (*exec.Cmd, error) { return l.CommandIn(old, build) }},
			"released daemon":  {oldBinaries[slices.Index(oldSources, old)], agent.Language.Command},
		} {
			n := newNodes(t, 1)[0].start(v.daemon)
			n.WaitReady()
			for _, language := range agent.Languages() {
				t.Run(name+"/"+string(language), func(t *testing.T) {
					t.Parallel()
					cmd, err := v.command(language)
					must(t, err)
					useClient(t, cmd, n)
				})
			}
		}
	})
}

// useClient makes every call of a client, beside a Go client of the current version.
func useClient(t *testing.T, cmd *exec.Cmd, n *node) {
	cmd.Stderr = t.Output()
	a, err := agent.Start(cmd)
	must(t, err)
	defer a.Kill()
	m, err := dlm.NewManager(n.connect(), nil)
	must(t, err)
	defer m.Close(t.Context())
	send := func(req agent.Request) *agent.Call {
		req.Client = "c"
		return a.Send(req)
	}
	want := func(call *agent.Call, kind agent.ErrorKind) agent.Reply {
		t.Helper()
		<-call.Done
		if call.Reply.Error != kind {
			t.Fatalf("%+v: got %+v, want the error %q", call.Request, call.Reply, kind)
		}
		return call.Reply
	}
	do := func(req agent.Request) agent.Reply { return want(send(req), agent.OK) }
	key := t.Name() + "/k"
	do(agent.Request{Op: "open", URL: urlOf(n)})

	first, err := m.TryLock(t.Context(), key, time.Hour)
	must(t, err)
	want(send(agent.Request{Op: "acquire", Key: key, Try: true}), agent.Held)
	lock := send(agent.Request{Op: "acquire", Key: key, TTL: agent.Millis(12 * time.Second)})
	servers.Until(t, "the client sees its waiter", func() bool { return do(agent.Request{Op: "get", Key: key}).KeyInfo.Waiters == 1 })
	must(t, first.Release(t.Context()))
	token := want(lock, agent.OK).Token
	if keys := do(agent.Request{Op: "list", Prefix: key}).Keys; token <= first.Token || len(keys) != 1 || keys[0].Holders[0].Token != token {
		t.Fatalf("got the token %d after %d, and the list %+v", token, first.Token, keys)
	}

	for name, req := range map[string]agent.Request{
		"shared": {Op: "acquire", Shared: true}, "permit": {Op: "acquire", Permits: 2}, "leader": {Op: "campaign", Label: "node"},
	} {
		req.Key = t.Name() + "/" + name
		call := send(req)
		granted := want(call, agent.OK)
		if seen := do(agent.Request{Op: "leader", Key: req.Key}); seen.Token != granted.Token {
			t.Errorf("%s: the holder has the token %d, want %d", name, seen.Token, granted.Token)
		}
		do(agent.Request{Op: "release", Lock: call.ID})
	}

	// The next renewal reports a forced release.
	_, err = m.ForceRelease(t.Context(), key, token)
	must(t, err)
	<-lock.Lost
	if lock.Reason != agent.Removed {
		t.Errorf("the lock was lost as %q, want %q", lock.Reason, agent.Removed)
	}
	do(agent.Request{Op: "close"})
}
