package pgurl

import (
	"cmp"
	"context"
	"crypto/tls"
	"errors"
	"fmt"
	"maps"
	"net"
	"net/netip"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"github.com/jackc/pgx/v5/pgconn"

	"github.com/go-dlm/dlm/internal/storeurl"
)

// pgx sends every parameter that it does not know to the server. This file handles
// those that are meant for a client: libpq's, and those of other drivers' URLs.

// ignoredParams tune features that dlm does not use.
var ignoredParams = []string{
	// libpq
	"gssdelegation", "gsslib", "load_balance_hosts", "sslcompression",
	// node-postgres, Prisma and SQLAlchemy
	"connection_limit", "max_connection_lifetime", "max_idle_connection_lifetime", "pool_timeout",
	"prepared_statement_cache_size", "query_timeout", "socket_timeout", "statement_cache_size", "uselibpqcompat",
	// JDBC
	"assumeMinServerVersion", "defaultRowFetchSize", "loadBalanceHosts", "preferQueryMode", "prepareThreshold",
	"reWriteBatchedInserts", "socketTimeout", "stringtype", "tcpKeepAlive",
}

const (
	sslModeFix     = "write sslmode=verify-full, or sslmode=require to encrypt without checking the certificate"
	noVerifyFix    = "write sslmode=require, which encrypts without checking the certificate"
	connectTimeFix = "write connect_timeout=SECONDS"
	revocationFix  = "remove it; certificate revocation lists cannot be checked"
)

// paramFixes say what to write in place of a parameter, or of one of its values. These
// affect security or which locks are used, so they are not ignored.
var paramFixes = map[string]string{
	"ssl":                sslModeFix,
	"ssl=no-verify":      noVerifyFix,
	"ssl=false":          "write sslmode=disable",
	"ssl=0":              "write sslmode=disable",
	"requiressl":         sslModeFix,
	"sslaccept":          sslModeFix,
	"sslfactory":         sslModeFix,
	"sslMode":            sslModeFix,
	"sslidentity":        "write sslcert and sslkey, with files in PEM format",
	"sslcrl":             revocationFix,
	"sslcrldir":          revocationFix,
	"requirepeer":        "remove it, and protect the socket's directory with permissions",
	"gssencmode=require": "GSSAPI encryption is not available; " + sslModeFix,
	"currentSchema":      "write schema=NAME for the schema of the lock tables",
	"targetServerType":   "write target_session_attrs=read-write",
	"connectTimeout":     connectTimeFix,
	"loginTimeout":       connectTimeFix,
}

// applyClientParams removes a client's parameters from the server's settings, and applies them.
func applyClientParams(config *pgconn.Config) error {
	settings, params := config.RuntimeParams, url.Values{}
	for _, name := range slices.Sorted(maps.Keys(settings)) {
		if fix := cmp.Or(paramFixes[name+"="+settings[name]], paramFixes[name]); fix != "" {
			return fmt.Errorf("parameter %s is not supported; %s", name, fix)
		}
		params.Set(name, settings[name])
	}
	u := storeurl.FromParams(params, func(string) (string, bool) { return "", false })
	for _, name := range append(ignoredParams, "gssencmode") {
		u.Take(name)
	}
	if settings["client_encoding"] == "auto" {
		u.Take("client_encoding")
	}
	jdbcName, _ := u.Take("ApplicationName")
	fallbackName, _ := u.Take("fallback_application_name")
	takeTCPOptions(u, config)
	takeTLSVersions(u, config)
	if addrs, _ := u.Take("hostaddr"); addrs != "" {
		u.Check(applyHostAddrs(config, strings.Split(addrs, ",")))
	}
	maps.DeleteFunc(settings, func(name, _ string) bool { return !u.Params.Has(name) })
	settings["application_name"] = cmp.Or(settings["application_name"], jdbcName, fallbackName, "dlm")
	return u.Err()
}

// Limits of Linux.
const (
	maxKeepAliveSeconds = 32767
	maxKeepAliveCount   = 127
)

func takeTCPOptions(u *storeurl.URL, config *pgconn.Config) {
	// To libpq, 0 means the default. To package net, a negative value does.
	keepAlive := net.KeepAliveConfig{
		Enable:   !u.Params.Has("keepalives") || u.Bool("keepalives"),
		Idle:     time.Duration(cmp.Or(u.Int("keepalives_idle", 0, maxKeepAliveSeconds), -1)) * time.Second,
		Interval: time.Duration(cmp.Or(u.Int("keepalives_interval", 0, maxKeepAliveSeconds), -1)) * time.Second,
		Count:    cmp.Or(u.Int("keepalives_count", 0, maxKeepAliveCount), -1),
	}
	// With a unit, this can only be the server's setting of the same name.
	millis, err := strconv.ParseUint(u.Params.Get("tcp_user_timeout"), 10, 31)
	if err == nil {
		u.Take("tcp_user_timeout")
	}
	dial := config.DialFunc
	config.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		conn, err := dial(ctx, network, addr)
		if tcp, ok := conn.(*net.TCPConn); ok {
			_ = tcp.SetKeepAliveConfig(keepAlive) // some systems lack some options
			SetUserTimeout(tcp, time.Duration(millis)*time.Millisecond)
		}
		return conn, err
	}
}

var tlsVersions = map[string]uint16{
	"": 0, "tlsv1": tls.VersionTLS10, "tlsv1.1": tls.VersionTLS11, "tlsv1.2": tls.VersionTLS12, "tlsv1.3": tls.VersionTLS13,
}

func takeTLSVersions(u *storeurl.URL, config *pgconn.Config) {
	take := func(name string) uint16 {
		text, _ := u.Take(name)
		version, ok := tlsVersions[strings.ToLower(text)]
		if !ok {
			u.Failf("parameter %s is %q, must be TLSv1.2 or TLSv1.3", name, text)
		}
		return version
	}
	least, most := max(take("ssl_min_protocol_version"), tls.VersionTLS12), take("ssl_max_protocol_version")
	if most != 0 && most < least {
		u.Failf("parameter ssl_max_protocol_version must be at least %s", tls.VersionName(least))
	}
	for _, target := range targets(config) {
		if target.TLSConfig != nil {
			target.TLSConfig.MinVersion, target.TLSConfig.MaxVersion = least, most
		}
	}
}

// applyHostAddrs connects to the given addresses. The hosts' names still serve for TLS.
func applyHostAddrs(config *pgconn.Config, addrs []string) error {
	var hosts []string
	for _, target := range targets(config) {
		hosts = append(hosts, target.Host)
	}
	hosts = slices.Compact(hosts)
	for i, addr := range addrs {
		if _, err := netip.ParseAddr(addr); err != nil || len(addrs) != len(hosts) || strings.HasPrefix(hosts[i], "/") {
			return errors.New("parameter hostaddr needs one IP address for each host name; without names, write the addresses as host")
		}
	}
	config.LookupFunc = func(_ context.Context, host string) ([]string, error) {
		return []string{addrs[slices.Index(hosts, host)]}, nil
	}
	return nil
}

// targets returns the connection attempts in order. A host can have one with TLS and one without.
func targets(config *pgconn.Config) []*pgconn.FallbackConfig {
	return append([]*pgconn.FallbackConfig{{Host: config.Host, Port: config.Port, TLSConfig: config.TLSConfig}}, config.Fallbacks...)
}
