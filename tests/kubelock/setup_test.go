package kubelock_test

import (
	"errors"
	"io/fs"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/backends/kubelock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

const packaging = "../../packaging"

func (f *fixture) checker(token string) *kubelock.Backend {
	c := f.newClient(rig.NewNetwork(f))
	c.token = token
	return f.backendOver(c, kubelock.Options{})
}

func (f *fixture) expectFinding(c driver.Checker, check string, severity driver.Severity, text string) {
	f.Helper()
	if got := f.Finding(c, check); got.Severity != severity || !strings.Contains(got.Detail, text) {
		f.Errorf("%+v, want the severity %v and %q", got, severity, text)
	}
}

func doctor(f *fixture) {
	b := f.backend()
	f.expectFinding(b, "permissions", driver.SeverityOK, "every verb")
	f.expectFinding(b, "clock", driver.SeverityOK, "agrees")
	f.expectFinding(b, "priority level", driver.SeverityOK, "UID")
	f.expectFinding(f.checker(servers.KubeAdminToken), "priority level", driver.SeverityOK, "exempt")
	f.expectFinding(f.checker("expired"), "connection", driver.SeverityCritical, "authentication")
	for i, verb := range servers.KubeVerbs {
		severity := driver.SeverityCritical
		if verb == "list" || verb == "watch" {
			severity = driver.SeverityWarning
		}
		user := f.ns.NewUser("no-"+verb, slices.Delete(slices.Clone(servers.KubeVerbs), i, i+1)...)
		f.expectFinding(f.checker(user.Token), "permissions", severity, "lacks the verb "+verb+" ")
	}
	if names := f.ns.LeaseNames(); len(names) > 0 {
		f.Errorf("doctor left %q", names)
	}
}

func manifests(f *fixture) {
	args, objects := []string{"apply", "--dry-run=server", "--validate=strict", "--warnings-as-errors"}, 0
	f.Must(filepath.WalkDir(packaging, func(path string, entry fs.DirEntry, err error) error {
		if err != nil || entry.IsDir() {
			return err
		}
		text, err := os.ReadFile(path)
		if n := len(regexp.MustCompile(`(?m)^kind: `).FindAll(text, -1)); n > 0 {
			args, objects = append(args, "-f", path), objects+n
		}
		return err
	}))
	if out := f.ns.Kubectl(args...); strings.Count(out, "created (server dry run)") != objects {
		f.Errorf("want %d objects:\n%s", objects, out)
	}
}

func shippedRole(f *fixture) {
	schema, err := os.ReadFile(packaging + "/kubernetes/flowschema.yaml")
	f.Must(err)
	// Other names keep these objects apart from those of the dry run.
	edited := filepath.Join(f.TempDir(), "flowschema.yaml")
	f.write(edited, strings.NewReplacer("namespace: default", "namespace: "+f.ns.Name, "name: dlm-locks\n", "name: applied\n", "{name: dlm-locks}", "{name: applied}").Replace(string(schema)))
	f.ns.Kubectl("apply", "-f", packaging+"/kubernetes/role.yaml", "-f", edited)
	token := f.ns.Token("dlm-locks")
	f.ns.AwaitAccess(token, true)

	b := f.checker(token)
	f.expectFinding(b, "permissions", driver.SeverityOK, "every verb")
	level := f.ns.Admin(http.MethodGet, "/apis/flowcontrol.apiserver.k8s.io/v1/prioritylevelconfigurations/applied", "")
	uid := regexp.MustCompile(`"uid":\s*("[^"]+")`).FindStringSubmatch(level)[1]
	f.Until("the FlowSchema applies", func() bool { return strings.Contains(f.Finding(b, "priority level").Detail, uid) })

	holder := f.Manage(b, nil)
	first := f.Acquire(holder, "k", ttl)
	next := f.Enqueue(f.Manage(f.checker(token), nil), "k", ttl, f.waiters(holder, "k"))
	f.Release(first)
	f.Succeeded(first, f.Await(next, "the waiter"))
	if list, err := holder.ListLocks(f.Ctx(), "", "", 0); err != nil || len(list) != 1 {
		f.Errorf("ListLocks: %+v, %v", list, err)
	}
}

// write replaces a file in one step, as the kubelet does.
func (f *fixture) write(path, content string) {
	f.Helper()
	f.Must(os.WriteFile(path+".new", []byte(content), 0o700))
	f.Must(os.Rename(path+".new", path))
}

// pod rotates the service account's token while a lock is held.
func pod(f *fixture) {
	dir := f.TempDir()
	ca, err := os.ReadFile(f.ns.CAFile())
	f.Must(err)
	f.write(dir+"/ca.crt", string(ca))
	f.write(dir+"/namespace", f.ns.Name)
	f.write(dir+"/token", f.user.Token)
	env := map[string]string{"KUBERNETES_SERVICE_HOST": "127.0.0.1", "KUBERNETES_SERVICE_PORT": strconv.Itoa(f.ns.Port())}
	store, err := dlmurl.Parse("kubernetes://?service_account_dir="+dir, func(name string) (string, bool) { return env[name], env[name] != "" })
	f.Must(err)
	b, err := store.Open(f.Ctx())
	f.Must(err)
	l := f.Acquire(f.Manage(b, nil), "k", ttl)
	f.leaseOf("k")

	f.write(dir+"/token", f.ns.NewUser("next", servers.KubeVerbs...).Token)
	f.user.Deny()
	f.Must(l.Extend(f.Ctx(), ttl))
	f.Release(l)
}

// pluginUser returns a kubeconfig's user whose credentials come from a shell script.
func pluginUser(script string) string {
	return "exec: {apiVersion: client.authentication.k8s.io/v1, interactiveMode: IfAvailable, command: sh, args: [" + script + "]}"
}

// credentialPlugin has a plugin whose first token is refused.
func credentialPlugin(f *fixture) {
	plugin := filepath.Join(f.TempDir(), "plugin")
	setToken := func(token string) {
		f.write(plugin, `echo '{"apiVersion":"client.authentication.k8s.io/v1","kind":"ExecCredential","status":{"token":"`+token+`"}}'`)
	}
	setToken("expired")
	m := f.open("kubernetes://?kubeconfig=" + f.ns.Kubeconfig(f.ns.Addr(), pluginUser(plugin)))
	if _, err := m.TryLock(f.Ctx(), "k", ttl); !errors.As(err, new(*driver.RefusedError)) {
		f.Errorf("TryLock with an expired token: %v", err)
	}
	setToken(f.user.Token)
	_, _ = m.GetLock(f.Ctx(), "k") // client-go runs the plugin again after each refusal
	f.Release(f.Acquire(m, "k", ttl))
}
