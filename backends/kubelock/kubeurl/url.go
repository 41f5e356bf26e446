// Package kubeurl registers the scheme kubernetes:// with package dlmurl. Import it
// for that effect. Unlike package kubelock, it links parts of k8s.io/client-go.
//
// The URL kubernetes://NAMESPACE uses the cluster that kubectl would use: the one in
// KUBECONFIG or ~/.kube/config, or else the pod's own. Token, certificate and
// kubeconfig files are read again when they change. docs/urls.md lists the parameters.
package kubeurl

import (
	"cmp"
	"context"
	"crypto/tls"
	"net"
	"net/http"
	"strings"
	"time"

	"k8s.io/client-go/rest"

	"github.com/go-dlm/dlm/backends/kubelock"
	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/storeerr"
	"github.com/go-dlm/dlm/internal/storeurl"
)

func init() { dlmurl.Register(parseURL, "kubernetes") }

func parseURL(text string, env dlmurl.Env) (*dlmurl.Store, error) {
	u, err := storeurl.Parse(text, env)
	if err != nil {
		return nil, err
	}
	opts, load := urlOptions(u), findCluster(u)
	if err := u.Finish(); err != nil {
		return nil, err
	}
	c, err := load()
	if err != nil {
		return nil, err
	}
	if opts.Namespace = cmp.Or(opts.Namespace, c.namespace); opts.Namespace == "" {
		opts.Namespace = defaultNamespace(u)
	}
	if err := opts.Validate(); err != nil {
		return nil, err
	}
	store := &dlmurl.Store{Name: "kubernetes", Open: func(context.Context) (driver.Backend, error) {
		t, err := newTransport(c, load)
		if err != nil {
			return nil, storeerr.Invalid(err)
		}
		b, err := kubelock.New(&http.Client{Transport: t}, c.server.String(), opts)
		return storeurl.Adopt(b, err, t.close)
	}}
	port := "80"
	if c.server.Scheme == "https" {
		// A probe of the address must not run the credential plugin.
		config, err := rest.TLSConfigFor(&rest.Config{TLSClientConfig: c.config.TLSClientConfig})
		if err != nil {
			return nil, fileError(err)
		}
		port, store.TLS = "443", cmp.Or(config, &tls.Config{MinVersion: tls.VersionTLS12})
	}
	store.Addrs = []string{net.JoinHostPort(c.server.Hostname(), cmp.Or(c.server.Port(), port))}
	return store, nil
}

func urlOptions(u *storeurl.URL) *kubelock.Options {
	opts := &kubelock.Options{
		LivenessWindow:    u.Duration("liveness_window", time.Second, time.Hour),
		ClockSkew:         u.Duration("clock_skew", time.Millisecond, time.Hour),
		IgnoreServerClock: u.Params.Has("server_clock") && !u.Bool("server_clock"),
		TokenOffset:       u.TokenOffset(),
	}
	opts.Prefix, _ = u.Take("prefix")
	switch {
	case u.User != nil:
		u.Failf("the URL takes no credentials; they come from the kubeconfig or the pod's service account")
	case len(u.Hosts) > 1, len(u.Hosts) == 1 && strings.ContainsAny(u.Hosts[0], ".:"):
		u.Failf("write kubernetes://NAMESPACE; the server's address comes from the kubeconfig or the pod")
	case u.Prefix() != "":
		u.Failf("the URL takes no path; write kubernetes://NAMESPACE?prefix=NAME")
	case len(u.Hosts) == 1:
		opts.Namespace = u.Hosts[0]
	}
	return opts
}
