package kubeurl

import (
	"encoding/pem"
	"errors"
	"fmt"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
)

func write(t *testing.T, path, content string) {
	t.Helper()
	if err := errors.Join(os.MkdirAll(filepath.Dir(path), 0o700), os.WriteFile(path+".new", []byte(content), 0o700), os.Rename(path+".new", path)); err != nil {
		t.Fatal(err)
	}
}

// fixture is a directory with a service account's files and a kubeconfig. They lead to a
// server that refuses every request, and quotes its token and path.
type fixture struct {
	*testing.T
	dir, addr string
}

func newFixture(t *testing.T) fixture {
	s := httptest.NewTLSServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		http.Error(w, r.Header.Get("Authorization")+" "+strings.TrimPrefix(r.URL.Path, "/apis/coordination.k8s.io/v1/namespaces/"), http.StatusForbidden)
	}))
	t.Cleanup(s.Close)
	f := fixture{t, t.TempDir(), s.Listener.Addr().String()}
	write(t, f.dir+"/ca.crt", string(pem.EncodeToMemory(&pem.Block{Type: "CERTIFICATE", Bytes: s.Certificate().Raw})))
	write(t, f.dir+"/token", "pod-token\n")
	write(t, f.dir+"/namespace", "pod-ns")
	f.writeConfig("a", f.addr, "token: a-token")
	return f
}

func (f fixture) writeConfig(current, addr, user string) {
	write(f.T, f.dir+"/.kube/config", fmt.Sprintf(`current-context: %s
contexts: [{name: a, context: {cluster: c, user: a, namespace: a-ns}}, {name: b, context: {cluster: c, user: b}}]
clusters: [{name: c, cluster: {server: "https://%s", certificate-authority: ../ca.crt}}]
users: [{name: a, user: {%s}}, {name: b, user: {token: b-token}}]`, current, addr, user))
}

// parse takes a URL and the whole environment. DIR is the fixture's directory, and POD
// stands for a pod's variables.
func (f fixture) parse(line string) (*dlmurl.Store, error) {
	pod := "KUBERNETES_SERVICE_HOST=" + strings.Replace(f.addr, ":", " KUBERNETES_SERVICE_PORT=", 1)
	words := strings.Fields(strings.NewReplacer("DIR", f.dir, "POD", pod).Replace(line))
	return dlmurl.Parse(words[0], func(name string) (string, bool) {
		for _, pair := range words[1:] {
			if value, ok := strings.CutPrefix(pair, name+"="); ok {
				return value, true
			}
		}
		return "", false
	})
}

// open returns a function that asserts a part of the next request's error.
func (f fixture) open(line string) (expect func(string)) {
	f.Helper()
	store, err := f.parse(line)
	if err != nil {
		f.Fatalf("%s: %v", line, err)
	}
	b, err := store.Open(f.Context())
	if err != nil {
		f.Fatalf("%s: %v", line, err)
	}
	f.Cleanup(func() { b.Close() })
	inspector, _ := driver.As[driver.Inspector](b)
	return func(want string) {
		f.Helper()
		if _, err := inspector.Inspect(f.Context(), "k"); !errors.As(err, new(*driver.RefusedError)) || !strings.Contains(err.Error(), want) {
			f.Errorf("%s: %v; want a refusal with %q", line, err, want)
		}
	}
}

func TestClusterAndNamespace(t *testing.T) {
	f := newFixture(t)
	for line, want := range map[string]string{
		"kubernetes:// HOME=DIR":                                         "a-token a-ns/leases/dlm-k-",
		"kubernetes://ns?prefix=app HOME=DIR":                            "a-token ns/leases/app-k-",
		"kubernetes://?context=b HOME=DIR":                               "b-token default/",
		"kubernetes:// KUBECONFIG=DIR/none:DIR/.kube/config":             "a-token a-ns/",
		"kubernetes://?kubeconfig=~/.kube/config HOME=DIR KUBECONFIG=/x": "a-token a-ns/",
		"kubernetes://?service_account_dir=DIR POD HOME=DIR":             "pod-token pod-ns/",
		"kubernetes://ns?service_account_dir=DIR POD":                    "pod-token ns/",
	} {
		f.open(line)(want)
	}
}

func TestPodNeedsNoConfiguration(t *testing.T) {
	f, standard := newFixture(t), serviceAccountDir
	serviceAccountDir = f.dir
	defer func() { serviceAccountDir = standard }()
	f.open("kubernetes:// POD HOME=DIR/empty")("pod-token pod-ns/")
	f.open("kubernetes:// POD HOME=DIR")("a-token a-ns/")
	f.open("kubernetes://?context=b POD HOME=DIR")("b-token pod-ns/")
	if _, err := f.parse("kubernetes:// POD KUBECONFIG=DIR/none"); !errors.Is(err, dlmurl.ErrFile) {
		t.Errorf("a pod with a missing kubeconfig: %v", err)
	}
}

func TestBadURLs(t *testing.T) {
	f := newFixture(t)
	write(t, f.dir+"/broken", "users: [{token: S3CRET")
	for line, want := range map[string]string{
		"kubernetes://ns HOME=DIR/empty":                        "not a pod",
		"kubernetes://ns?context=a HOME=DIR/empty":              "needs a kubeconfig",
		"kubernetes://ns?context=c HOME=DIR":                    `no context "c"`,
		"kubernetes://ns?kubeconfig=DIR/none HOME=DIR":          "cannot find the kubeconfig",
		"kubernetes://ns?kubeconfig=DIR/broken":                 "error loading config file",
		"kubernetes://ns?service_account_dir=DIR":               "KUBERNETES_SERVICE_HOST",
		"kubernetes://ns?service_account_dir=DIR/none POD":      "automountServiceAccountToken",
		"kubernetes://ns?service_account_dir=DIR&context=a POD": "cannot be combined",
		"kubernetes://:S3CRET@ns HOME=DIR":                      "no credentials",
		"kubernetes://127.0.0.1:1 HOME=DIR":                     "kubernetes://NAMESPACE",
		"kubernetes://ns/app HOME=DIR":                          "?prefix=",
		"kubernetes://My_NS HOME=DIR":                           "the namespace is",
		"kubernetes://ns?prefix=a/b HOME=DIR":                   "the prefix is",
		"kubernetes://ns?server_clock=maybe HOME=DIR":           "true or false",
		"kubernetes://ns?clock_skew=0 HOME=DIR":                 "clock_skew",
		"kubernetes://ns?liveness_window=1ms HOME=DIR":          "liveness_window",
		"kubernetes://ns?token=S3CRET HOME=DIR":                 "unknown parameter",
	} {
		if _, err := f.parse(line); err == nil || !strings.Contains(err.Error(), want) || strings.Contains(err.Error(), "S3CRET") {
			t.Errorf("%s: %v; want an error with %q", line, err, want)
		}
	}
}

func TestFilesAreReadAgain(t *testing.T) {
	f := newFixture(t)
	pod, outside := f.open("kubernetes://?service_account_dir=DIR POD"), f.open("kubernetes:// HOME=DIR")
	pod("pod-token")
	write(t, f.dir+"/token", "new-token")
	pod("new-token")
	write(t, f.dir+"/token", "")
	pod("new-token")

	outside("a-token")
	f.writeConfig("b", f.addr, "token: new-token")
	outside("new-token a-ns/")
	f.writeConfig("a", newFixture(t).addr, "token: other-cluster")
	outside("new-token a-ns/")
}

func TestFailingPlugin(t *testing.T) {
	f := newFixture(t)
	f.writeConfig("a", f.addr, "exec: {apiVersion: client.authentication.k8s.io/v1, interactiveMode: Never, command: "+f.dir+"/plugin}")
	expect := f.open("kubernetes:// HOME=DIR")
	expect("credential plugin failed")
	write(t, f.dir+"/plugin", `#!/bin/sh
echo '{"apiVersion":"client.authentication.k8s.io/v1","kind":"ExecCredential","status":{"token":"plugin-token"}}'`)
	expect("plugin-token")
}
