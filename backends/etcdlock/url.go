package etcdlock

import (
	"cmp"
	"context"
	"errors"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	clientv3 "go.etcd.io/etcd/client/v3"
	"go.uber.org/zap"
	"google.golang.org/grpc"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/storeurl"
)

func init() { dlmurl.Register(parseURL, "etcd", "etcds") }

const (
	// urlDialTimeout limits connecting and logging in, which takes several round trips.
	urlDialTimeout = 15 * time.Second
	urlKeepAlive   = 5 * time.Second
	// urlKeepAliveTimeout outlasts a stall. The transport leaves a dead connection much sooner.
	urlKeepAliveTimeout = 20 * time.Second
)

func parseURL(text string, env dlmurl.Env) (*dlmurl.Store, error) {
	u, err := storeurl.Parse(text, env)
	if err != nil {
		return nil, err
	}
	u.RejectStrayAt()
	cfg, addrs := urlConfig(u)
	opts := &Options{Prefix: u.Prefix(), WaiterTTL: u.Duration("waiter_ttl", time.Second, time.Hour), TokenOffset: u.TokenOffset()}
	if len(opts.Prefix) > 128 || strings.ContainsRune(opts.Prefix, 0) {
		u.Failf("the path is %q, must be up to 127 bytes without NUL", u.Path)
	}
	open := func(ctx context.Context) (driver.Backend, error) { return openURL(ctx, cfg, opts) }
	return &dlmurl.Store{Name: "etcd", Addrs: addrs, TLS: cfg.TLS, Open: open}, u.Finish()
}

// clientConfig is a client's configuration, with the source of its current password.
type clientConfig struct {
	clientv3.Config
	password func() string
}

// urlConfig returns the client configuration and the addresses it dials.
func urlConfig(u *storeurl.URL) (clientConfig, []string) {
	endpoint := u.Endpoint("ETCDCTL_ENDPOINTS")
	// Like etcdctl, use TLS for an endpoint without a scheme if a certificate is set.
	implied := endpoint.FromEnv && endpoint.Scheme == "" && u.Getenv("ETCDCTL_CACERT")+u.Getenv("ETCDCTL_CERT") != ""
	secure := u.Scheme == "etcds" || endpoint.Scheme == "https" || implied
	cfg := clientConfig{Config: clientv3.Config{
		DialTimeout: urlDialTimeout, DialKeepAliveTime: urlKeepAlive, DialKeepAliveTimeout: urlKeepAliveTimeout,
		Logger: zap.NewNop(),
	}}
	if source := u.TLSSource(secure, "etcds", storeurl.TLSEnv{CA: "ETCDCTL_CACERT", Cert: "ETCDCTL_CERT", Key: "ETCDCTL_KEY"}); source != nil {
		cfg.TLS, cfg.DialOptions = source(), []grpc.DialOption{grpc.WithTransportCredentials(newReloadingTLS(source))}
	}
	cfg.Username, cfg.password = urlCredentials(u)
	cfg.Password = cfg.password()
	if endpoint.Socket != "" {
		cfg.Endpoints = []string{"unix://" + endpoint.Socket}
		return cfg, []string{endpoint.Socket}
	}
	cfg.Endpoints = u.Addrs("2379")
	return cfg, cfg.Endpoints
}

func urlCredentials(u *storeurl.URL) (user string, source func() string) {
	user, source = u.Username("DLM_ETCD_USER"), u.SecretSource("password", "DLM_ETCD_PASSWORD")
	password := source()
	ctlUser, ctlPassword := u.Getenv("ETCDCTL_USER"), u.Getenv("ETCDCTL_PASSWORD")
	if ctlPassword == "" {
		ctlUser, ctlPassword, _ = strings.Cut(ctlUser, ":")
	}
	if user == "" && password+ctlPassword != "" {
		user = ctlUser
	}
	if password == "" && user != "" && (ctlUser == "" || ctlUser == user) {
		password, source = ctlPassword, func() string { return ctlPassword }
	}
	if (user == "") != (password == "") {
		u.Failf("user and password must be given together; set DLM_ETCD_USER and DLM_ETCD_PASSWORD")
	}
	return user, source
}

func openURL(ctx context.Context, cfg clientConfig, opts *Options) (driver.Backend, error) {
	// The client authenticates in New, under the context that also bounds its life.
	life, cancel := context.WithCancel(context.WithoutCancel(ctx))
	cfg.Context, cfg.Password = life, cfg.password()
	stop := context.AfterFunc(ctx, cancel)
	client, err := clientv3.New(cfg.Config)
	canceled := !stop()
	if err != nil {
		cancel()
		if err = cmp.Or(ctx.Err(), err); errors.Is(err, context.DeadlineExceeded) {
			err = &driver.UnreachableError{Err: err}
		} else if matches(err, rpctypes.ErrAuthFailed) {
			err = problem(ProblemAuth, err, "")
		}
		return nil, err
	}
	closeClient := func() error {
		defer cancel()
		if err := client.Close(); !errors.Is(err, context.Canceled) {
			return err
		}
		return nil
	}
	if canceled {
		return nil, errors.Join(ctx.Err(), closeClient())
	}
	client.Auth = refreshingAuth{Auth: client.Auth, client: client, password: cfg.password}
	b, err := New(client, opts)
	return storeurl.Adopt(b, err, closeClient)
}
