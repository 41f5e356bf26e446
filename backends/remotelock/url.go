package remotelock

import (
	"cmp"
	"context"
	"strings"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/storeurl"
)

func init() { dlmurl.Register(parseURL, "dlm", "dlms") }

func parseURL(text string, env dlmurl.Env) (*dlmurl.Store, error) {
	u, err := storeurl.Parse(text, env)
	if err != nil {
		return nil, err
	}
	endpoints := u.Addrs("7420")
	for i, host := range u.Hosts {
		if isSRV(host) {
			endpoints[i] = host
		}
	}
	if u.User.Username() != "" {
		u.Failf("the daemon has no user names; set DLM_AUTH_TOKEN or token_file")
	}
	if u.Prefix() != "" {
		u.RejectStrayAt()
	}
	if strings.ContainsAny(u.Path, ",&") {
		u.Failf("write the path once, after all hosts and before the parameters, as in %s://a,b/dlm?timeout=5s", u.Scheme)
	}
	opts := &Options{
		Path:        u.Path,
		TokenSource: u.SecretSource("token", "DLM_AUTH_TOKEN"),
		TLSSource:   u.TLSSource(u.Scheme == "dlms", "dlms", storeurl.TLSEnv{}),
		Timeout:     u.Duration("timeout", minTimeout, maxTimeout),
		TokenOffset: u.TokenOffset(),
	}
	if opts.Token = opts.TokenSource(); opts.TLSSource != nil {
		opts.TLS = opts.TLSSource()
	}
	_, err = opts.withDefaults()
	u.Check(cmp.Or(err, checkEndpoints(endpoints)))
	open := func(ctx context.Context) (driver.Backend, error) {
		b, err := New(ctx, endpoints, opts)
		return storeurl.Adopt(b, err, nil)
	}
	return &dlmurl.Store{Name: "dlm", Addrs: endpoints, TLS: opts.TLS, Open: open}, u.Finish()
}
