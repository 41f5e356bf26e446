package consullock

import (
	"net/http"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm"
)

// Open returns a backend with a client of its own, which is closed with it. It
// sends no request.
func Open(cfg *Config, opts *Options) (*Backend, error) {
	if cfg == nil {
		cfg = &Config{}
	}
	if err := cfg.Validate(opts); err != nil {
		return nil, err
	}
	transport := newFailover(cfg)
	scheme := "http"
	if cfg.TLS != nil || cfg.TLSSource != nil {
		scheme = "https"
	}
	client, err := api.NewClient(&api.Config{
		Address: cfg.Addresses[0], Scheme: scheme, Token: cfg.Token, Datacenter: cfg.Datacenter,
		HttpClient: &http.Client{
			Transport: transport,
			// A redirect would send the token to another host.
			CheckRedirect: func(*http.Request, []*http.Request) error { return http.ErrUseLastResponse },
		},
	})
	if err != nil {
		return nil, pkg.Invalidf("%v", withoutToken(err))
	}
	b, err := New(client, opts)
	if err != nil {
		return nil, err
	}
	b.closeClient, b.reserve, b.agents = transport.closeIdle, transport.reserve, transport
	return b, nil
}

// OpenLockManager returns a manager with a client of its own, which is closed with
// it. A nil lockConfig or nil opts mean the defaults.
func OpenLockManager(cfg *Config, lockConfig *dlm.LockConfig, opts *Options) (*dlm.Manager, error) {
	b, err := Open(cfg, opts)
	if err != nil {
		return nil, err
	}
	return dlm.NewManager(b, lockConfig)
}
