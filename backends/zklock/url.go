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
		TLS:            u.TLS(u.Scheme == "zks", "zks", storeurl.TLSEnv{}),
	}
	opts.Root, _ = u.Take("root")
	inURL := u.User != nil || u.Params.Has("password") || u.Params.Has("password_file")
	user, password := u.Username("DLM_ZK_USER"), u.Secret("password", "DLM_ZK_PASSWORD")
	switch {
	case user != "" && password == "":
		u.Failf("the user has no password; set DLM_ZK_PASSWORD or password_file")
	case user == "" && inURL:
		u.Failf("the password has no user; set DLM_ZK_USER")
	case user != "":
		opts.Auth = user + ":" + password
	}
	return opts
}
