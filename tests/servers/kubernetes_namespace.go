package servers

import (
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"strings"
	"sync/atomic"
)

// KubeVerbs are the verbs on Leases that locks need.
var KubeVerbs = []string{"get", "list", "watch", "create", "update", "delete"}

// KubeNamespace is one test's part of a shared API server. Its methods fail that test.
type KubeNamespace struct {
	*Kubernetes
	Name string
	tb   TB
}

var kubeNamespaces atomic.Int64

// NewNamespace creates a namespace.
func (k *Kubernetes) NewNamespace(tb TB) *KubeNamespace {
	tb.Helper()
	n := &KubeNamespace{k, fmt.Sprint("test-", kubeNamespaces.Add(1)), tb}
	n.Admin(http.MethodPost, "/api/v1/namespaces", fmt.Sprintf(`{"metadata":{"name":%q}}`, n.Name))
	return n
}

// Admin sends a request that must succeed, and returns the response. In the path,
// NS stands for the namespace's name.
func (n *KubeNamespace) Admin(method, path, body string) string {
	n.tb.Helper()
	status, response, err := n.Send(KubeAdminToken, method, strings.Replace(path, "/NS", "/"+n.Name, 1), body)
	if err != nil || status/100 != 2 {
		n.tb.Fatalf("servers: %s %s: %d %s %v", method, path, status, response, err)
	}
	return response
}

// Leases returns the path of the namespace's Leases.
func (n *KubeNamespace) Leases() string {
	return "/apis/coordination.k8s.io/v1/namespaces/" + n.Name + "/leases"
}

// LeaseNames lists the namespace's Leases.
func (n *KubeNamespace) LeaseNames() (names []string) {
	n.tb.Helper()
	var list struct {
		Items []struct{ Metadata struct{ Name string } }
	}
	n.decode(n.Admin(http.MethodGet, n.Leases(), ""), &list)
	for _, item := range list.Items {
		names = append(names, item.Metadata.Name)
	}
	return names
}

func (n *KubeNamespace) decode(text string, into any) {
	n.tb.Helper()
	if err := json.Unmarshal([]byte(text), into); err != nil {
		n.tb.Fatalf("servers: %v: %s", err, text)
	}
}

// Token returns a new token of a service account.
func (n *KubeNamespace) Token(account string) string {
	n.tb.Helper()
	var request struct{ Status struct{ Token string } }
	n.decode(n.Admin(http.MethodPost, "/api/v1/namespaces/NS/serviceaccounts/"+account+"/token", `{"spec":{"expirationSeconds":90000}}`), &request)
	return request.Status.Token
}

// KubeUser is a client with a Role of its own.
type KubeUser struct {
	// Token is empty for the anonymous user.
	Token string
	n     *KubeNamespace
	name  string
	verbs []string
}

const kubeRBAC = "/apis/rbac.authorization.k8s.io/v1/namespaces/NS"

// NewUser creates a service account with these verbs on Leases. The name "anonymous"
// gives them to requests without credentials instead.
func (n *KubeNamespace) NewUser(name string, verbs ...string) *KubeUser {
	n.tb.Helper()
	u := &KubeUser{n: n, name: name, verbs: verbs}
	subject := `{"kind":"User","name":"system:anonymous"}`
	if name != "anonymous" {
		n.Admin(http.MethodPost, "/api/v1/namespaces/NS/serviceaccounts", fmt.Sprintf(`{"metadata":{"name":%q}}`, name))
		subject, u.Token = fmt.Sprintf(`{"kind":"ServiceAccount","name":%q}`, name), n.Token(name)
	}
	n.Admin(http.MethodPost, kubeRBAC+"/roles", fmt.Sprintf(`{"metadata":{"name":%q}}`, name))
	n.Admin(http.MethodPost, kubeRBAC+"/rolebindings",
		fmt.Sprintf(`{"metadata":{"name":%q},"roleRef":{"kind":"Role","name":%[1]q},"subjects":[%s]}`, name, subject))
	u.Allow()
	return u
}

// Allow gives the user its verbs, and waits until the server knows that.
func (u *KubeUser) Allow() {
	u.setRules(`[{"apiGroups":["coordination.k8s.io"],"resources":["leases"],"verbs":["` + strings.Join(u.verbs, `","`) + `"]}]`)
	u.n.AwaitAccess(u.Token, true)
}

// Deny takes the user's verbs away, and waits until the server knows that.
func (u *KubeUser) Deny() {
	u.setRules("[]")
	u.n.AwaitAccess(u.Token, false)
}

func (u *KubeUser) setRules(rules string) {
	u.n.Admin(http.MethodPatch, kubeRBAC+"/roles/"+u.name, `{"rules":`+rules+`}`)
}

// AwaitAccess waits until a token may get or list Leases, or may do neither.
func (n *KubeNamespace) AwaitAccess(token string, allowed bool) {
	n.tb.Helper()
	Until(n.tb, "the API server applies a Role", func() bool {
		get, _, _ := n.Send(token, http.MethodGet, n.Leases()+"/none", "")
		list, _, _ := n.Send(token, http.MethodGet, n.Leases(), "")
		return allowed == (get == http.StatusNotFound || list == http.StatusOK)
	})
}

// Kubeconfig writes a kubeconfig for the server at addr, and returns its path. user is
// the YAML of the credentials, such as "token: T".
func (n *KubeNamespace) Kubeconfig(addr, user string) string {
	return n.KubeconfigFor("server: https://"+addr+", certificate-authority: "+n.CAFile(), user)
}

// KubeconfigFor is Kubeconfig with the YAML of the cluster.
func (n *KubeNamespace) KubeconfigFor(cluster, user string) string {
	n.tb.Helper()
	file, err := os.CreateTemp(n.dir, "kubeconfig-")
	if err == nil {
		defer file.Close()
		_, err = fmt.Fprintf(file, "current-context: c\ncontexts: [{name: c, context: {cluster: c, user: u, namespace: %s}}]\n"+
			"clusters: [{name: c, cluster: {%s}}]\nusers: [{name: u, user: {%s}}]\n", n.Name, cluster, user)
	}
	if err != nil {
		n.tb.Fatalf("servers: %v", err)
	}
	return file.Name()
}

// StoreURL returns the URL with which a user locks in the namespace, through the server at addr.
func (u *KubeUser) StoreURL(addr string) string {
	return "kubernetes://" + u.n.Name + "?kubeconfig=" + u.n.Kubeconfig(addr, fmt.Sprintf("token: %q", u.Token))
}
