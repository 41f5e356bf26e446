package remotelock

import (
	"cmp"
	"context"
	"crypto/tls"
	"log/slog"
	"net"
	"path"
	"strings"
	"time"

	"github.com/go-dlm/dlm/internal/apiconv"
)

const (
	defaultTimeout     = 2 * time.Second
	defaultDialTimeout = 10 * time.Second
	minTimeout         = 100 * time.Millisecond
	maxTimeout         = time.Minute
)

// Options configures a backend. Nil means the defaults.
type Options struct {
	// Token is the bearer token. Without TLS it is sent in clear text.
	Token string
	// TokenSource replaces Token. It is called for each request, so the token can change.
	TokenSource func() string
	// TLS enables TLS. Set its Certificates for mutual TLS.
	TLS *tls.Config
	// TLSSource replaces TLS. It is called for each new connection, so certificates
	// can change. It must not return nil.
	TLSSource func() *tls.Config
	// Path is the path under which a reverse proxy serves the daemon, such as "/dlm".
	// It is no prefix for keys.
	Path string
	// Timeout is how long a node may take to respond before the backend tries
	// another. It grows up to eightfold while responses are slow. Keep it below a third
	// of the shortest TTL. From 100ms to 1m. Defaults to 2s, and to 10s for connecting.
	Timeout time.Duration
	// Resolver looks up the endpoints. Defaults to [net.DefaultResolver].
	Resolver *net.Resolver
	// Dial connects to a resolved address. Defaults to [net.Dialer.DialContext].
	Dial func(ctx context.Context, network, addr string) (net.Conn, error)
	// TokenOffset is added to the store's fencing tokens, so that they continue above those
	// of an earlier store. From 0 to 9e15; see [driver.Properties.TokenOffset].
	TokenOffset int64
	// Logger receives a warning each minute while the cluster refuses requests because
	// its grants are paused. Defaults to [slog.Default].
	Logger *slog.Logger
}

// settings are options with their defaults.
type settings struct {
	Options
	minDialTimeout time.Duration
}

func (o *Options) withDefaults() (settings, error) {
	out := settings{Options: *cmp.Or(o, &Options{})}
	out.minDialTimeout = cmp.Or(out.Timeout, defaultDialTimeout)
	out.Timeout = cmp.Or(out.Timeout, defaultTimeout)
	out.Resolver = cmp.Or(out.Resolver, net.DefaultResolver)
	if out.Timeout < minTimeout || out.Timeout > maxTimeout {
		return out, apiconv.Invalidf("Options.Timeout is %v, must be between %v and %v", out.Timeout, minTimeout, maxTimeout)
	}
	if strings.ContainsFunc(out.Token, func(r rune) bool { return r <= ' ' || r > '~' }) {
		return out, apiconv.Invalidf("the token must be printable ASCII without spaces")
	}
	out.Path = path.Join("/", out.Path)
	if out.TokenSource == nil {
		out.TokenSource = func() string { return out.Token }
	}
	if out.TLSSource == nil && out.TLS != nil {
		out.TLSSource = func() *tls.Config { return out.TLS }
	}
	return out, nil
}

// tlsFor returns the configuration for a new connection, or nil for plain text.
func (o *Options) tlsFor(t target) *tls.Config {
	if o.TLSSource == nil {
		return nil
	}
	config := o.TLSSource().Clone()
	config.ServerName, config.NextProtos = cmp.Or(config.ServerName, t.host), nil
	return config
}
