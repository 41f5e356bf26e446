package kubeurl

import (
	"cmp"
	"errors"
	"fmt"
	"net"
	"net/url"
	"os"
	"path/filepath"
	"slices"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/tools/clientcmd"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/storeurl"
)

// serviceAccountDir is a variable for tests.
var serviceAccountDir = "/var/run/secrets/kubernetes.io/serviceaccount"

// cluster says how to reach an API server.
type cluster struct {
	config    *rest.Config // has the contents of files, and not their paths
	server    *url.URL
	namespace string   // the default
	files     []string // all that were read
}

// loader reads a cluster's files. Calls after the first may be concurrent.
type loader func() (*cluster, error)

// findCluster takes the parameters that select a cluster. Unlike kubectl, it never
// falls back from a missing file to another cluster, which has other locks.
func findCluster(u *storeurl.URL) loader {
	context, _ := u.Take("context")
	kubeconfig, _ := u.Take("kubeconfig")
	dir, _ := u.Take("service_account_dir")
	host, port := u.Getenv("KUBERNETES_SERVICE_HOST"), u.Getenv("KUBERNETES_SERVICE_PORT")
	inPod := host != "" && port != ""
	home := cmp.Or(u.Getenv("HOME"), u.Getenv("USERPROFILE"))
	homeConfig := filepath.Join(home, ".kube", "config")
	switch {
	case dir != "" && kubeconfig+context != "":
		u.Failf("parameter service_account_dir cannot be combined with kubeconfig or context")
	case dir != "" && !inPod:
		u.Failf("parameter service_account_dir needs KUBERNETES_SERVICE_HOST and KUBERNETES_SERVICE_PORT")
	case dir != "":
		return podLoader(net.JoinHostPort(host, port), absolute(u.ExpandPath("parameter service_account_dir", dir)))
	case kubeconfig != "":
		return kubeconfigLoader([]string{u.ExpandPath("parameter kubeconfig", kubeconfig)}, context)
	case u.Getenv("KUBECONFIG") != "":
		return kubeconfigLoader(filepath.SplitList(u.Getenv("KUBECONFIG")), context)
	case home != "" && exists(homeConfig):
		return kubeconfigLoader([]string{homeConfig}, context)
	case context != "":
		u.Failf("parameter context needs a kubeconfig; set KUBECONFIG or the parameter kubeconfig")
	case inPod:
		return podLoader(net.JoinHostPort(host, port), serviceAccountDir)
	default:
		u.Failf("there is no ~/.kube/config, and this is not a pod; set KUBECONFIG or the parameter kubeconfig")
	}
	return nil
}

// defaultNamespace is what kubectl uses with a context that has no namespace.
func defaultNamespace(u *storeurl.URL) string {
	if u.Getenv("KUBERNETES_SERVICE_HOST") == "" {
		return "default"
	}
	namespace, _ := storeurl.ReadSecret(filepath.Join(serviceAccountDir, "namespace")) // a pod need not have it
	return cmp.Or(namespace, "default")
}

func exists(path string) bool {
	_, err := os.Stat(path)
	return err == nil
}

// absolute keeps a path valid when the process changes its directory.
func absolute(path string) string {
	abs, _ := filepath.Abs(path)
	return cmp.Or(abs, path)
}

func fileError(err error) error {
	return fmt.Errorf("%w in the Kubernetes configuration: %w", dlmurl.ErrFile, err)
}

func podLoader(addr, dir string) loader {
	return func() (*cluster, error) {
		config := &rest.Config{Host: "https://" + addr, BearerTokenFile: filepath.Join(dir, "token")}
		config.CAFile = filepath.Join(dir, "ca.crt")
		namespace, err := storeurl.ReadSecret(filepath.Join(dir, "namespace"))
		if err != nil {
			return nil, fileError(fmt.Errorf("%w; the pod needs automountServiceAccountToken: true", err))
		}
		return newCluster(config, namespace, nil)
	}
}

// kubeconfigLoader keeps the context of its first call, whatever "kubectl config use-context" selects later.
func kubeconfigLoader(paths []string, context string) loader {
	paths = slices.DeleteFunc(paths, func(path string) bool { return path == "" })
	for i, path := range paths {
		paths[i] = absolute(path)
	}
	return func() (*cluster, error) {
		if !slices.ContainsFunc(paths, exists) {
			return nil, fileError(fmt.Errorf("cannot find the kubeconfig %q", paths))
		}
		merged, err := (&clientcmd.ClientConfigLoadingRules{Precedence: paths}).Load()
		if err != nil {
			return nil, fileError(err)
		}
		if context == "" {
			context = merged.CurrentContext
		}
		selected := merged.Contexts[context]
		switch {
		case context == "":
			return nil, errors.New("the kubeconfig has no current context; set the parameter context")
		case selected == nil:
			return nil, fmt.Errorf("the kubeconfig has no context %q", context)
		}
		config, err := clientcmd.NewNonInteractiveClientConfig(*merged, context, &clientcmd.ConfigOverrides{}, nil).ClientConfig()
		if err != nil {
			return nil, fileError(err)
		}
		return newCluster(config, selected.Namespace, slices.Clone(paths))
	}
}

// newCluster reads the files that config names. client-go would notice a new token
// after a minute and a new CA after five, and log its failures.
func newCluster(config *rest.Config, namespace string, files []string) (_ *cluster, err error) {
	files = append(files, config.BearerTokenFile, config.CAFile, config.CertFile, config.KeyFile)
	if config.BearerTokenFile != "" {
		if config.BearerToken, err = storeurl.ReadSecret(config.BearerTokenFile); err != nil {
			return nil, fileError(err)
		}
	}
	if err := rest.LoadTLSFiles(config); err != nil {
		return nil, fileError(err)
	}
	if config.CAFile != "" && len(config.CAData) == 0 { // it would select the system's CAs
		return nil, fileError(fmt.Errorf("%s is empty", config.CAFile))
	}
	config.BearerTokenFile, config.CAFile, config.CertFile, config.KeyFile = "", "", "", ""
	config.UserAgent = "dlm"
	if plugin := config.ExecProvider; plugin != nil {
		plugin.StdinUnavailable, plugin.StdinUnavailableMessage = true, "dlm renews locks in the background"
	}
	server, _, err := rest.DefaultServerUrlFor(config)
	if err != nil || server.User != nil { // the error would quote a password
		return nil, errors.New("the API server's address must have the form https://HOST[:PORT][/PATH]")
	}
	return &cluster{config, server, namespace, slices.DeleteFunc(files, func(path string) bool { return path == "" })}, nil
}
