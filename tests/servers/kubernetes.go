package servers

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
)

// KubeAdminToken may do everything, and is exempt from throttling.
const KubeAdminToken = "admin-token"

// Kubernetes is a kube-apiserver with RBAC, and without controllers or nodes.
type Kubernetes struct{ member }

// StartKubernetes starts an API server on an etcd of its own.
func StartKubernetes(tb TB) *Kubernetes {
	tb.Helper()
	kubeProgram(tb, "kube-apiserver") // skips the test before etcd starts
	return StartAPIServers(tb, 1, StartEtcdCluster(tb, 1, &EtcdConfig{Old: true}))[0]
}

func kubeProgram(tb TB, name string) string { return condaProgram(tb, "kubernetes-server", name) }

// StartAPIServers starts n API servers of one cluster.
func StartAPIServers(tb TB, n int, etcd []*Etcd) []*Kubernetes {
	tb.Helper()
	spec := memberSpec{what: "kube-apiserver", bin: kubeProgram(tb, "kube-apiserver"), count: n, tls: true}
	return startMembers(tb, spec, func(i int, all []*Kubernetes) {
		k := all[i]
		if err := os.WriteFile(filepath.Join(k.dir, "tokens.csv"), []byte(KubeAdminToken+",admin,1,system:masters\n"), 0o600); err != nil {
			tb.Fatalf("servers: %v", err)
		}
		k.argv = func() []string {
			return []string{
				"--etcd-servers=http://" + strings.Join(EtcdAddrs(etcd), ",http://"),
				"--bind-address=127.0.0.1", "--advertise-address=127.0.0.1", fmt.Sprint("--secure-port=", k.port),
				"--endpoint-reconciler-type=none", "--service-cluster-ip-range=10.0.0.0/24",
				"--tls-cert-file=" + certFile, "--tls-private-key-file=" + keyFile,
				"--token-auth-file=tokens.csv", "--authorization-mode=RBAC",
				"--service-account-key-file=" + certFile, "--service-account-signing-key-file=" + keyFile, "--service-account-issuer=test",
			}
		}
		k.ready = func(ctx context.Context) error {
			_, err := k.request(ctx, http.MethodGet, "/readyz", http.Header{"Authorization": {"Bearer " + KubeAdminToken}}, nil)
			return err
		}
	})
}

// URL returns the server's base URL.
func (k *Kubernetes) URL() string { return k.url() }

// CAFile returns the path of the certificate that clients must trust.
func (k *Kubernetes) CAFile() string { return filepath.Join(k.dir, caFile) }

// Send sends a request with a token on a new connection. The body is JSON, and a merge patch for PATCH.
func (k *Kubernetes) Send(token, method, path, body string) (status int, response string, err error) {
	ctx, cancel := context.WithTimeout(context.Background(), changePatience)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, k.url()+path, strings.NewReader(body))
	if err != nil {
		return 0, "", err
	}
	if token != "" {
		req.Header.Set("Authorization", "Bearer "+token)
	}
	req.Header.Set("Content-Type", "application/json")
	if method == http.MethodPatch {
		req.Header.Set("Content-Type", "application/merge-patch+json")
	}
	resp, err := (&http.Transport{DisableKeepAlives: true, TLSClientConfig: k.TLSConfig()}).RoundTrip(req)
	if err != nil {
		return 0, "", err
	}
	defer resp.Body.Close()
	data, err := io.ReadAll(resp.Body)
	return resp.StatusCode, string(data), err
}

// Kubectl runs kubectl as the administrator in the namespace, and returns its output.
func (n *KubeNamespace) Kubectl(args ...string) string {
	n.tb.Helper()
	cmd := exec.Command(kubeProgram(n.tb, "kubectl"), append([]string{"--namespace", n.Name}, args...)...)
	cmd.Env = []string{"HOME=" + n.dir, "KUBECONFIG=" + n.Kubeconfig(n.Addr(), "token: "+KubeAdminToken)}
	out, err := cmd.CombinedOutput()
	if err != nil {
		n.tb.Fatalf("servers: kubectl %q: %v: %s", args, err, out)
	}
	return string(out)
}
