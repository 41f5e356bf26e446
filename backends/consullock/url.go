package consullock

import (
	"context"
	"net"
	"strconv"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/storeurl"
)

func init() { dlmurl.Register(parseURL, "consul", "consuls") }

func parseURL(text string, env dlmurl.Env) (*dlmurl.Store, error) {
	u, err := storeurl.Parse(text, env)
	if err != nil {
		return nil, err
	}
	cfg, addrs := urlConfig(u)
	opts := &Options{
		Prefix:        u.Prefix(),
		MinSessionTTL: u.Duration("min_session", time.Second, time.Hour),
		WaiterTTL:     u.Duration("waiter_ttl", time.Second, time.Hour),
		LockDelay:     u.Duration("lock_delay", 0, time.Minute),
		TokenOffset:   u.TokenOffset(),
	}
	u.Check(cfg.Validate(opts))
	open := func(context.Context) (driver.Backend, error) {
		b, err := Open(cfg, opts)
		return storeurl.Adopt(b, err, nil)
	}
	return &dlmurl.Store{Name: "consul", Addrs: addrs, TLS: cfg.TLS, Open: open}, u.Finish()
}

// urlConfig returns the client configuration and the addresses it dials.
func urlConfig(u *storeurl.URL) (*Config, []string) {
	if u.User.Username() != "" {
		u.Failf("there are no users in Consul; write :TOKEN@, or set DLM_CONSUL_TOKEN")
	}
	endpoint := u.Endpoint("CONSUL_HTTP_ADDR")
	envSSL, _ := strconv.ParseBool(u.Getenv("CONSUL_HTTP_SSL"))
	secure := u.Scheme == "consuls" || endpoint.Scheme == "https" || endpoint.FromEnv && envSSL
	cfg := &Config{TLSSource: u.TLSSource(secure, "consuls", storeurl.TLSEnv{
		CA: "CONSUL_CACERT", CADir: "CONSUL_CAPATH", Cert: "CONSUL_CLIENT_CERT", Key: "CONSUL_CLIENT_KEY",
		ServerName: "CONSUL_TLS_SERVER_NAME",
	})}
	if secure {
		cfg.TLS = cfg.TLSSource()
	}
	// Without a token, Open reads CONSUL_HTTP_TOKEN_FILE and CONSUL_HTTP_TOKEN.
	token := u.SecretSource("token", "DLM_CONSUL_TOKEN")
	if cfg.Token = token(); cfg.Token != "" {
		cfg.TokenSource = token
	}
	cfg.Datacenter, _ = u.Take("dc")
	switch {
	case endpoint.Socket != "":
		cfg.Addresses = []string{"localhost:8500"} // only for the Host header
		cfg.Dial = func(ctx context.Context, _, _ string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "unix", endpoint.Socket)
		}
		return cfg, []string{endpoint.Socket}
	case secure:
		cfg.Addresses = u.Addrs("8501")
	default:
		cfg.Addresses = u.Addrs("8500")
	}
	return cfg, cfg.Addresses
}
