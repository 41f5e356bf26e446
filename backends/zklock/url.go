package zklock

import (
	"context"
	"strings"
	"time"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/storeurl"
)

func init() { dlmurl.Register(parseURL, "zk", "zks") }

func parseURL(text string, env dlmurl.Env) (*dlmurl.Store, error) {
	u, err := storeurl.Parse(text, env)
	if err != nil {
		return nil, err
	}
	servers, opts := u.Addrs("2181"), urlOptions(u)
	u.Check(Validate(servers, opts))
	open := func(context.Context) (driver.Backend, error) {
		b, err := New(servers, opts)
		return storeurl.Adopt(b, err, nil)
	}
	return &dlmurl.Store{Name: "zookeeper", Addrs: servers, TLS: opts.TLS, Open: open}, u.Finish()
}

func urlOptions(u *storeurl.URL) *Options {
	opts := &Options{
		Chroot:         strings.TrimSuffix(u.Path, "/"),
		SessionTimeout: u.Duration("session_timeout", 100*time.Millisecond, time.Hour),
		TokenOffset:    u.TokenOffset(),
	}
	if source := u.TLSSource(u.Scheme == "zks", "zks", storeurl.TLSEnv{}); source != nil {
		opts.TLS, opts.tlsSource = source(), source
	}
	opts.Root, _ = u.Take("root")
	inURL := u.User != nil || u.Params.Has("password") || u.Params.Has("password_file")
	user, password := u.Username("DLM_ZK_USER"), u.SecretSource("password", "DLM_ZK_PASSWORD")
	switch {
	case user != "" && password() == "":
		u.Failf("the user has no password; set DLM_ZK_PASSWORD or password_file")
	case user == "" && inURL:
		u.Failf("the password has no user; set DLM_ZK_USER")
	case user != "":
		opts.authSource = func() string { return user + ":" + password() }
		opts.Auth = opts.authSource()
	}
	return opts
}
