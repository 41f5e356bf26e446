package kubeurl

import (
	"cmp"
	"errors"
	"net"
	"net/http"
	"slices"
	"sync"
	"time"

	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/connrotation"

	"github.com/go-dlm/dlm/internal/certs"
	"github.com/go-dlm/dlm/internal/reload"
)

// transport replaces client-go's transport when one of the cluster's files changes.
type transport struct {
	load   loader
	dialer *connrotation.Dialer

	mu        sync.Mutex
	cluster   *cluster
	watched   []string      // the cluster's files when files was loaded
	files     *reload.Files // nil until the first request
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

// refresh returns the transport for the last valid version of the files.
func (t *transport) refresh() http.RoundTripper {
	t.mu.Lock()
	defer t.mu.Unlock()
	switch paths := t.cluster.files; {
	case t.files != nil && slices.Equal(paths, t.watched):
		_ = t.files.Reload() // after an error, the transport is unchanged
	case !slices.ContainsFunc(paths, reload.ReadOnce): // client-go would read a pipe again
		t.watched = paths
		t.files, _ = reload.Load(reload.Spec{Paths: paths, Read: reload.ReadIfPossible, Apply: t.apply})
	}
	return t.current
}

// apply has client-go read the files. It checks the certificates afterwards, because a
// kubeconfig can embed them or name other files. The mutex is held.
func (t *transport) apply([][]byte) error {
	next, err := t.load()
	if err != nil {
		return err
	}
	old, fresh := t.cluster.config, next.config
	if fresh.Host != old.Host {
		return errors.New("the files name another server, which has other locks")
	}
	if err := cmp.Or(certs.CheckReplacement(old.CAData, fresh.CAData), certs.CheckReplacement(old.CertData, fresh.CertData)); err != nil {
		return err
	}
	return t.use(next)
}

func (t *transport) close() error {
	t.mu.Lock()
	defer t.mu.Unlock()
	t.closeIdle() // also cancels dials
	t.dialer.CloseAll()
	return nil
}
