package redislock

import (
	"cmp"
	"maps"
	"net/url"
	"strings"

	"github.com/redis/go-redis/v9"
	"github.com/redis/go-redis/v9/maintnotifications"
)

// parseClientParams gives the remaining parameters to one of go-redis's
// parsers. Hosts and credentials stay out of it, so its errors cannot quote them.
func parseClientParams[T redis.Options | redis.ClusterOptions | redis.FailoverOptions](
	r *redisURL, parse func(string) (*T, error),
) *T {
	for _, name := range []string{"read_only", "replica_only", "route_by_latency", "route_randomly"} {
		if r.Bool(name) {
			r.Failf("parameter %s sends commands to replicas, but locks need the primary; remove it", name)
		}
	}
	// The timeouts are just below a manager's, so that an error can name the step that failed.
	params := url.Values{"dial_timeout": {"4s"}, "read_timeout": {"4s"}, "write_timeout": {"4s"}, "pool_size": {"8"}}
	maps.Copy(params, r.Params)
	// go-redis panics on pool sizes that are negative or overflow an int32.
	for _, name := range []string{"pool_size", "min_idle_conns", "max_idle_conns", "max_active_conns"} {
		r.Int(name, 0, 1<<20)
	}
	options, err := parse("redis://?" + params.Encode())
	if err == nil {
		return options
	}
	if names, ok := strings.CutPrefix(err.Error(), "redis: unexpected option: "); ok {
		r.Failf("unknown parameter %q", names)
	}
	r.Check(err)
	return new(T)
}

func (r *redisURL) clientOptions() *redis.Options {
	db := r.database(0)
	o := parseClientParams(r, redis.ParseURL)
	if r.topology == "unix" {
		o.Network = "unix"
	}
	o.Addr, o.DB, o.Username, o.CredentialsProvider = r.addrs[0], db, r.user, r.credentials
	o.TLSConfig, o.Dialer = r.tlsConfig(), r.tlsDialer(o.DialTimeout)
	o.DialerRetries, o.DisableIdentity = 1, true
	o.MaintNotificationsConfig = &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
	return o
}

func (r *redisURL) clusterOptions() *redis.ClusterOptions {
	if r.database(0) != 0 {
		r.Failf("a cluster has database 0 only")
	}
	o := parseClientParams(r, redis.ParseClusterURL)
	o.Addrs, o.Username, o.CredentialsProvider = r.addrs, r.user, r.credentials
	o.TLSConfig, o.Dialer = r.tlsConfig(), r.tlsDialer(o.DialTimeout)
	o.DialerRetries, o.DisableIdentity = cmp.Or(o.DialerRetries, 1), true
	o.MaintNotificationsConfig = &maintnotifications.Config{Mode: maintnotifications.ModeDisabled}
	return o
}

func (r *redisURL) failoverOptions() *redis.FailoverOptions {
	if name, ok := r.Take("master_name"); ok {
		r.segments = append([]string{name}, r.segments...)
	}
	if r.segments[0] == "" {
		r.Failf("the master name is missing, as in redis+sentinel://host1,host2,host3/mymaster")
	}
	db := r.database(1)
	user, _ := r.Take("sentinel_user")
	password := r.SecretParamSource("sentinel_password", "DLM_REDIS_SENTINEL_PASSWORD")
	if user != "" && password() == "" {
		r.Failf("sentinel_user has no password; set DLM_REDIS_SENTINEL_PASSWORD")
	}
	o := parseClientParams(r, redis.ParseFailoverURL)
	o.MasterName, o.SentinelAddrs = r.segments[0], r.addrs
	o.DB, o.Username, o.CredentialsProvider = db, r.user, r.credentials
	o.TLSConfig, o.Dialer = r.tlsConfig(), r.tlsDialer(o.DialTimeout)
	if password() != "" {
		o.OnConnect, o.ClientName = sentinelLogin(user, password, o.ClientName), ""
	}
	o.DialerRetries, o.DisableIdentity = cmp.Or(o.DialerRetries, 1), true
	return o
}
