package dashboard_test

import (
	"fmt"
	"net/http"
	"strings"
	"syscall"
	"testing"
	"time"

	"github.com/go-dlm/dlm/internal/daemon/daemontest"
)

// wantResponse sends a POST request if there is a body.
func (f fixture) wantResponse(status int, phrase, url, body string, headers ...string) {
	f.Helper()
	method := http.MethodGet
	if body != "" {
		method = http.MethodPost
	}
	if got, text := f.request(method, url, body, headers...); got != status || !strings.Contains(text, phrase) {
		f.Errorf("%s %s %q: got %d %s, want %d %s", url, body, headers, got, text, status, phrase)
	}
}

func TestUIDefaults(t *testing.T) {
	f := newFixture(t)
	node := f.serveRaft("--no-ui")
	f.wantResponse(404, "", node.url+"/ui/", "")
	store := "--backend=dlm://" + node.addr + "?timeout=30s"
	ui := f.serve("ui", store)
	f.Until("the remote cluster is shown", func() bool { return strings.Contains(f.get(ui.url+"/ui/api/cluster"), `"leader":true`) })
	f.wantResponse(403, "--allow-force", ui.url+"/ui/api/release", `{"key":"k","token":"1"}`)
	f.wantResponse(403, "allowed-hosts", ui.url+"/ui/api/locks", "", "Host", "other.example")
	f.wantResponse(404, "", ui.url+"/dlm.v1.LockService/ForceRelease", `{"key":"k"}`)

	f.wantExit(f.start(dlmPath, "ui", store, "--connect-timeout=30s", "--listen", ui.addr), 69, "address already in use")
	f.wantExit(f.start(dlmPath, "ui", "--backend=invalid://", "--listen=:0", "--clients-file="), 78, "beyond loopback", "clients-file is empty")
	f.Must(ui.Process.Signal(syscall.SIGTERM))
	f.wantExit(ui.process, 0)
}

func TestPermissions(t *testing.T) {
	f := newFixture(t)
	clients := "--clients-file=" + daemontest.File(t, daemontest.Client("app", "permissions: [acquire]")+daemontest.Client("reader")+
		daemontest.Client("ops", "permissions: [read, force]")+daemontest.Client("team", "permissions: [read, force]", "prefixes: [team/]"))
	node := f.serveRaft(clients, "--ui-allow-force")
	store := "dlm://" + node.addr + "?timeout=30s&token="
	m := f.manager(store+"app", "worker")
	as := func(client string, more ...string) []string { return append(more, "Authorization", "Bearer "+client) }

	for _, s := range []site{node, f.serve("ui", "--backend", store+"ops", clients, "--allow-force")} {
		api := s.url + "/ui/api/"
		for _, path := range []string{"locks", "key?key=k", "doctor", "cluster", "status", "history", "losses", "charts"} {
			f.wantResponse(401, "bearer token", api+path, "")
			f.wantResponse(403, "permission", api+path, "", as("app")...)
		}
		f.wantResponse(403, "must begin with", api+"key?key=k", "", as("team")...)
		f.wantResponse(403, "must begin with", api+"history?key=k", "", as("team")...)
		f.wantResponse(200, `"canForce":false`, api+"key?key=k", "", as("reader")...)

		release := fmt.Sprintf(`{"key":"k","token":"%d"}`, f.Acquire(m, "k", time.Hour).Token)
		f.wantResponse(401, "bearer token", api+"release", release)
		f.wantResponse(403, "permission", api+"release", release, as("reader")...)
		f.wantResponse(403, "must begin with", api+"release", release, as("team")...)
		f.wantResponse(403, "cross-origin", api+"release", release, as("ops", "Origin", "https://other.example")...)
		f.wantResponse(400, "Content-Type", api+"release", release, as("ops", "Content-Type", "text/plain")...)
		f.wantResponse(400, "fencing token", api+"release", `{"key":"k"}`, as("ops")...)
		f.wantResponse(400, "cannot read", api+"release", `{`, as("ops")...)
		f.wantResponse(200, `"released":true`, api+"release", release, as("ops")...)
		s.log.Await(t, `client=team .*result=permission_denied via=dashboard`)
		s.log.Await(t, `client=ops .*result=ok via=dashboard .*worker`)
	}
}
