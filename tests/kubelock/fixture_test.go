// Package kubelock_test tests the Kubernetes backend on a real API server.
package kubelock_test

import (
	"flag"
	"log"
	"net/http"
	"strings"
	"sync"
	"testing"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/kubelock"
	_ "github.com/go-dlm/dlm/backends/kubelock/kubeurl"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// The cases share an API server that has no CPU time to spare. More of them at once would
// finish no sooner, and each request would take longer, until tickets and leases lapse.
func TestMain(m *testing.M) {
	flag.Parse()
	if err := flag.Set("test.parallel", "6"); err != nil {
		log.Fatal(err)
	}
	drivertest.Main(m)
}

// TestKubernetes runs everything on one API server, each scenario in a namespace of its own.
func TestKubernetes(t *testing.T) {
	server := servers.StartKubernetes(t)
	run := func(t *testing.T, name string, parallel bool, scenario func(*fixture)) {
		t.Run(name, func(t *testing.T) {
			if parallel {
				t.Parallel()
			}
			n := server.NewNamespace(t)
			scenario(&fixture{Fixture: rig.Fixture{T: t}, ns: n, user: n.NewUser("app", servers.KubeVerbs...)})
		})
	}
	// The crowd needs much CPU time, and the suites have short TTLs.
	run(t, "Crowd", false, crowd)
	run(t, "Conformance", false, conformance)
	run(t, "Patterns", false, patterns)
	for name, scenario := range map[string]func(*fixture){
		"Operations": operations, "Requests": requests, "DeletedLeases": deletedLeases, "LateUpdate": lateUpdate,
		"Kubectl": kubectl, "EditedLeases": editedLeases, "RetryAfter": retryAfter, "Namespace": namespaceStates,
		"WithoutWatch": withoutWatch, "Doctor": doctor, "Manifests": manifests, "ShippedRole": shippedRole,
		"Pod": pod, "CredentialPlugin": credentialPlugin, "PluginDuringJob": pluginDuringJob,
		"Cleanup": cleanup, "TakeOver": takeOver, "Daemon": daemon, "Restored": restored, "Quota": quota,
	} {
		run(t, name, true, scenario)
	}
}

type fixture struct {
	rig.Fixture
	ns   *servers.KubeNamespace
	user *servers.KubeUser
}

// client is an application's HTTP client. It records its requests.
type client struct {
	http.Transport
	token string
	// intercept may respond in the server's place.
	intercept func(*http.Request) *http.Response

	mu      sync.Mutex
	methods []string
}

func (c *client) RoundTrip(req *http.Request) (*http.Response, error) {
	c.mu.Lock()
	c.methods = append(c.methods, req.Method)
	c.mu.Unlock()
	if c.intercept != nil {
		if resp := c.intercept(req); resp != nil {
			return resp, nil
		}
	}
	req = req.Clone(req.Context())
	req.Header.Set("Authorization", "Bearer "+c.token)
	return c.Transport.RoundTrip(req)
}

// sent returns the methods of the requests since its last call.
func (c *client) sent() (methods []string) {
	c.mu.Lock()
	defer c.mu.Unlock()
	methods, c.methods = c.methods, nil
	return methods
}

// newClient returns a client whose connections are closed when the test ends.
func (f *fixture) newClient(n *rig.Network) *client {
	c := &client{token: f.user.Token}
	c.TLSClientConfig, c.ForceAttemptHTTP2, c.DialContext = f.ns.TLSConfig(), true, n.Dial
	return c
}

func (f *fixture) backendOver(c *client, opts kubelock.Options) *kubelock.Backend {
	f.Helper()
	opts.Namespace = f.ns.Name
	b, err := kubelock.New(&http.Client{Transport: c}, f.ns.URL(), &opts)
	f.Must(err)
	f.Cleanup(func() { b.Close() })
	return b
}

func (f *fixture) backend() *kubelock.Backend {
	return f.backendOver(f.newClient(rig.NewNetwork(f)), kubelock.Options{})
}

func (f *fixture) url() string { return f.user.StoreURL(f.ns.Addr()) }

func (f *fixture) open(url string) *dlm.Manager {
	f.Helper()
	b, err := dlmurl.OpenBackend(f.Ctx(), url)
	f.Must(err)
	return f.Manage(b, nil)
}

// leaseOf returns the name of the Lease of a key that has only lower-case letters.
func (f *fixture) leaseOf(key string) string {
	f.Helper()
	for _, name := range f.ns.LeaseNames() {
		if strings.HasPrefix(name, "dlm-"+key+"-") {
			return name
		}
	}
	f.Fatalf("key %q has no Lease", key)
	return ""
}

func (f *fixture) waiters(m *dlm.Manager, key string) func() int {
	return func() int {
		info, err := m.GetLock(f.Ctx(), key)
		f.Must(err)
		return len(info.Waiters)
	}
}
