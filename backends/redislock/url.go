package redislock

import (
	"cmp"
	"context"
	"errors"
	"net/url"
	"strconv"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/redis/go-redis/v9"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/storeurl"
)

func init() {
	for _, base := range []string{"redis", "rediss", "valkey", "valkeys"} {
		dlmurl.Register(parseURL, base, base+"+cluster", base+"+sentinel", base+"+quorum")
	}
	dlmurl.Register(parseURL, "unix", "redis+unix", "valkey+unix")
}

// redisURL holds the settings that all topologies share.
type redisURL struct {
	*storeurl.URL
	topology string   // the part of the scheme after the plus sign
	segments []string // of the path, unescaped
	addrs    []string
	user     string
	password func() string
	tls      storeurl.TLSSource // nil without TLS
	opts     Options
}

type urlOpener = func(context.Context) (driver.Backend, error)

func parseURL(text string, env dlmurl.Env) (*dlmurl.Store, error) {
	u, err := storeurl.Parse(text, env)
	if err != nil {
		return nil, err
	}
	r := newRedisURL(u)
	open := r.opener()
	return &dlmurl.Store{Name: "redis", Addrs: r.addrs, TLS: r.tlsConfig(), Open: open}, u.Err()
}

func newRedisURL(u *storeurl.URL) *redisURL {
	u.RejectStrayAt()
	base, topology, _ := strings.Cut(u.Scheme, "+")
	if base == "unix" || topology == "" && len(u.Hosts) == 0 && strings.HasSuffix(u.Path, ".sock") {
		topology = "unix"
	}
	r := &redisURL{URL: u, topology: topology}
	r.takeLocation()
	user, _ := u.Take("username")
	r.user, r.password = cmp.Or(user, u.Username("DLM_REDIS_USER")), u.SecretSource("password", "DLM_REDIS_PASSWORD")
	if r.user != "" && r.password() == "" {
		u.Failf("the user has no password; set DLM_REDIS_PASSWORD, or write :PASSWORD@ for a password without a user")
	}
	if value, ok := u.Take("skip_verify"); ok { // go-redis's name for it
		u.Params.Add("insecure", value)
	}
	secureScheme := strings.TrimSuffix("rediss"+u.Scheme[len(base):], "+unix")
	r.tls = u.TLSSource(base == "rediss" || base == "valkeys", secureScheme, storeurl.TLSEnv{})
	r.takeOptions()
	return r
}

func (r *redisURL) takeLocation() {
	if r.topology == "unix" {
		if len(r.Hosts) > 0 || r.Path == "" {
			r.Failf("the socket path must be absolute, with three slashes as in redis+unix:///run/redis.sock")
		}
		r.addrs = []string{r.Path}
		return
	}
	r.Hosts = append(r.Hosts, r.Params["addr"]...) // go-redis's way to list more hosts
	r.Params.Del("addr")
	port := "6379"
	if r.topology == "sentinel" {
		port = "26379"
	}
	r.addrs = r.Addrs(port)
	if r.topology == "" && (len(r.addrs) > 1 || r.Params.Has("master_name")) {
		r.Failf("for more than one host, use redis+cluster://, redis+sentinel:// or redis+quorum://")
	}
	for segment := range strings.SplitSeq(strings.TrimSuffix(strings.TrimPrefix(r.EscapedPath(), "/"), "/"), "/") {
		plain, _ := url.PathUnescape(segment) // EscapedPath returns a valid encoding
		r.segments = append(r.segments, plain)
	}
}

func (r *redisURL) takeOptions() {
	prefix, _ := r.Take("prefix")
	if len(prefix) > 128 || !utf8.ValidString(prefix) || strings.ContainsAny(prefix, "{}") {
		r.Failf("parameter prefix is %q, must be up to 128 bytes of UTF-8 without braces", prefix)
	}
	r.opts = Options{
		Prefix:         prefix,
		LivenessWindow: r.Duration("liveness_window", 100*time.Millisecond, time.Hour),
		KeepTokens:     r.Duration("keep_tokens", time.Minute, 366*24*time.Hour),
		TokenOffset:    r.TokenOffset(),
	}
	if r.topology != "quorum" {
		r.opts.Replicas = r.Int("replicas", 0, 16)
		r.opts.ReplicaTimeout = r.Duration("replica_timeout", time.Millisecond, time.Minute)
		r.takeFailover()
	}
	r.opts.Direct = r.Bool("direct")
	if r.opts.Direct && (r.topology != "" && r.topology != "unix" || r.opts.Replicas > 0 || r.opts.SafeFailover) {
		r.Failf("parameter direct needs a single server, without replicas or failover")
	}
}

func (r *redisURL) takeFailover() {
	mode, set := r.Take("failover")
	r.opts.SafeFailover, r.opts.MaxTTL = set, r.Duration("max_ttl", time.Second, 366*24*time.Hour)
	if set && mode != "safe" {
		r.Failf("parameter failover is %q, must be safe", mode)
	} else if !set && r.opts.MaxTTL != 0 {
		r.Failf("parameter max_ttl needs failover=safe")
	}
}

// database returns the database number from a path segment or the db parameter.
func (r *redisURL) database(segment int) int {
	if len(r.segments) > segment+1 {
		r.Failf("the path has too many parts")
	}
	inParam := r.Params.Has("db")
	db := r.Int("db", 0, 1<<31-1)
	if len(r.segments) <= segment || r.segments[segment] == "" {
		return db
	}
	n, err := strconv.ParseUint(r.segments[segment], 10, 31)
	if err != nil {
		r.Failf("the path has %q in place of a database number", r.segments[segment])
	}
	if inParam && int(n) != db {
		r.Failf("the path selects database %d and parameter db selects %d; remove one", n, db)
	}
	return int(n)
}

// opener parses the rest of the URL. Each client gets a copy of its options,
// because go-redis modifies them.
func (r *redisURL) opener() urlOpener {
	var connect func() redis.UniversalClient
	switch r.topology {
	case "quorum":
		return r.quorumOpener()
	case "cluster":
		o := r.clusterOptions()
		connect = func() redis.UniversalClient { return redis.NewClusterClient(new(*o)) }
	case "sentinel":
		o := r.failoverOptions()
		connect = func() redis.UniversalClient { return redis.NewFailoverClient(new(*o)) }
	default:
		o := r.clientOptions()
		connect = func() redis.UniversalClient { return redis.NewClient(new(*o)) }
	}
	return func(context.Context) (driver.Backend, error) {
		client := connect()
		b, err := New(client, &r.opts)
		return storeurl.Adopt(b, err, client.Close)
	}
}

func (r *redisURL) quorumOpener() urlOpener {
	if n := len(r.addrs); n < 3 || n%2 == 0 {
		r.Failf("a quorum needs an odd number of hosts, at least 3, not %d", n)
	}
	opts := &QuorumOptions{
		Prefix: r.opts.Prefix, LivenessWindow: r.opts.LivenessWindow, KeepTokens: r.opts.KeepTokens, TokenOffset: r.opts.TokenOffset,
		NodeTimeout: r.Duration("node_timeout", time.Millisecond, time.Minute),
		MaxTTL:      r.Duration("max_ttl", time.Second, 366*24*time.Hour),
	}
	template := r.clientOptions()
	return func(context.Context) (driver.Backend, error) {
		var clients []redis.UniversalClient
		for _, addr := range r.addrs {
			o := *template
			o.Addr = addr
			clients = append(clients, redis.NewClient(&o))
		}
		b, err := NewQuorum(clients, opts)
		return storeurl.Adopt(b, err, func() (err error) {
			for _, client := range clients {
				err = errors.Join(err, client.Close())
			}
			return err
		})
	}
}
