package kubeurl

import (
	"net"
	"net/http"
	"os"
	"slices"
	"sync"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/connrotation"
)

// transport replaces client-go's transport when one of the cluster's files changes.
type transport struct {
	load   loader
	dialer *connrotation.Dialer

	mu        sync.Mutex
	cluster   *cluster
	seen      []os.FileInfo // of the files before they were read; nil until the first request
	current   http.RoundTripper
	closeIdle func()
}

func newTransport(c *cluster, load loader) (*transport, error) {
	dialer := &net.Dialer{Timeout: 10 * time.Second, KeepAlive: 15 * time.Second}
	t := &transport{load: load, dialer: connrotation.NewDialer(dialer.DialContext), closeIdle: func() {}}
	return t, t.use(c)
}

func (t *transport) use(c *cluster) error {
	config, closeIdle := rest.CopyConfig(c.config), func() {}
	config.Dial = t.dialer.DialContext
	if config.Proxy == nil {
		config.Proxy = http.ProxyFromEnvironment // keeps the transport out of client-go's global cache
	}
	config.Wrap(func(base http.RoundTripper) http.RoundTripper {
		closeIdle = (&http.Client{Transport: base}).CloseIdleConnections
		return base
	})
	client, err := rest.HTTPClientFor(config)
	if err != nil {
		return err
	}
	t.closeIdle()
	t.cluster, t.current, t.closeIdle = c, client.Transport, closeIdle
	return nil
}

// RoundTrip implements [http.RoundTripper].
func (t *transport) RoundTrip(req *http.Request) (*http.Response, error) {
	return t.refresh().RoundTrip(req)
}

// refresh keeps the last valid credentials while the files are invalid, as in the
// middle of a rotation, or name another server.
func (t *transport) refresh() http.RoundTripper {
	t.mu.Lock()
	defer t.mu.Unlock()
	infos := make([]os.FileInfo, len(t.cluster.files))
	for i, path := range t.cluster.files {
		info, err := os.Stat(path)
		if err == nil && !info.Mode().IsRegular() {
			return t.current // a pipe can be read only once
		}
		infos[i] = info
	}
	if !slices.EqualFunc(infos, t.seen, unchanged) {
		if c, err := t.load(); err == nil && c.config.Host == t.cluster.config.Host && t.use(c) == nil {
			t.seen = infos
		}
	}
	return t.current
}

// unchanged compares two states of a file. Nil stands for a missing one.
func unchanged(a, b os.FileInfo) bool {
	if a == nil || b == nil {
		return a == b
	}
	return os.SameFile(a, b) && a.Size() == b.Size() && a.ModTime().Equal(b.ModTime())
}

func (t *transport) close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closeIdle() // also cancels dials
	t.dialer.CloseAll()
	return nil
}
