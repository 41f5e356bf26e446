// Package pgurl turns the PostgreSQL URL of a store or a journal into a configuration of pgx.
package pgurl

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"net"
	"net/url"
	"slices"
	"strings"
	"time"
	"unicode/utf8"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgconn"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/setting"
	"github.com/go-dlm/dlm/internal/storeurl"
)

const (
	// hostTimeout limits a dial, and the whole login if there is another host to try.
	hostTimeout = 4 * time.Second
	// connectTimeout limits the login to a single host, which takes up to five round trips.
	connectTimeout = 20 * time.Second
	maxConns       = 8
)

// StoreParams are the parameters of a lock store. All others go to pgx.
var StoreParams = []string{
	"schema", "prefix", "mode", "create_schema", "pgbouncer", "password_file",
	"liveness_window", "keep_tokens", "poll_interval", "session_timeout", "token_offset",
}

// Parse parses a URL or a libpq key=value string. It leaves [StoreParams] and the extra
// parameters in the returned URL, except for password_file.
func Parse(text string, env dlmurl.Env, extra ...string) (*pgxpool.Config, *storeurl.URL, error) {
	pool, u, err := splitConnString(text, env, slices.Concat(StoreParams, extra))
	if err != nil {
		return nil, nil, err
	}
	if pool.ConnConfig.Database == "" {
		// libpq would fall back to the user name, giving each user different locks.
		u.Failf("the name of the database is missing; write postgres://HOST/DATABASE or set PGDATABASE")
	}
	if u.Params.Has("password_file") {
		reloadPassword(pool, u.SecretSource("password"))
	}
	return pool, u, nil
}

// Names takes the parameters that name the tables.
func Names(u *storeurl.URL) (schema, prefix string) {
	return identifier(u, "schema", 63), identifier(u, "prefix", 32)
}

func identifier(u *storeurl.URL, name string, maxLen int) string {
	value, _ := u.Take(name)
	if len(value) > maxLen || !utf8.ValidString(value) || strings.ContainsRune(value, 0) {
		u.Failf("parameter %s is %q, must be up to %d bytes of UTF-8", name, value, maxLen)
	}
	return value
}

// splitConnString separates pgx's configuration from dlm's own parameters.
func splitConnString(text string, env dlmurl.Env, own []string) (*pgxpool.Config, *storeurl.URL, error) {
	if !strings.HasPrefix(text, "postgres:") && !strings.HasPrefix(text, "postgresql:") {
		return splitKeywords(text, env, own)
	}
	u, err := storeurl.Parse(text, env)
	if err != nil {
		return nil, nil, err
	}
	u.RejectStrayAt()
	if strings.Count(u.EscapedPath(), "/") > 1 {
		u.Failf("the path has too many parts, must be the name of a database")
	}
	if u.Params.Has("sslmode") && u.Params.Get("sslmode") == "" {
		u.Failf("parameter sslmode is empty") // pgx would allow plaintext
	}
	text = pgxURL(u, own)
	pool, err := parsePoolConfig(text)
	if u.Check(err); err == nil {
		reloadFiles(pool, text)
	}
	return pool, u, u.Err()
}

// splitKeywords lets pgx parse a key=value string. It files keys that it does
// not know, which include dlm's, as server settings.
func splitKeywords(text string, env dlmurl.Env, own []string) (*pgxpool.Config, *storeurl.URL, error) {
	pool, err := parsePoolConfig(text)
	if err != nil {
		return nil, nil, err
	}
	conn := pool.ConnConfig
	if strings.Contains(conn.Host+conn.User+conn.Database, ";") {
		return nil, nil, errors.New("separate key=value pairs with spaces, not semicolons")
	}
	params := url.Values{}
	for _, name := range own {
		if value, ok := conn.RuntimeParams[name]; ok {
			params.Set(name, value)
			delete(conn.RuntimeParams, name)
		}
	}
	reloadFiles(pool, text)
	return pool, storeurl.FromParams(params, env), nil
}

// pgxURL takes pgx's parameters from u and returns a strictly encoded URL.
func pgxURL(u *storeurl.URL, own []string) string {
	var query []string
	for pair := range strings.SplitSeq(u.RawQuery, "&") {
		rawName, rawValue, _ := strings.Cut(pair, "=")
		name, _ := url.QueryUnescape(rawName) // storeurl.Parse has checked the encoding
		if pair == "" || slices.Contains(own, name) {
			continue
		}
		// libpq reads + literally. Only in options does it stand for a space.
		value, _ := u.Take(name)
		if name != "options" {
			value, _ = url.PathUnescape(rawValue)
		}
		if fileParam.FindString(pair) == pair {
			value = u.ExpandPath("parameter "+name, value)
		}
		query = append(query, rawName+"="+strings.ReplaceAll(url.QueryEscape(value), "+", "%20"))
	}
	hosts := slices.Clone(u.Hosts)
	for i, host := range hosts {
		if strings.HasPrefix(host, "[") {
			hosts[i] = strings.ReplaceAll(host, "%", "%25") // an IPv6 zone
		}
	}
	text := "postgres://"
	if u.User != nil {
		text += u.User.String() + "@"
	}
	return strings.TrimSuffix(text+strings.Join(hosts, ",")+cmp.Or(u.EscapedPath(), "/")+"?"+strings.Join(query, "&"), "?")
}

func parsePoolConfig(text string) (*pgxpool.Config, error) {
	pool, err := pgxpool.ParseConfig(text)
	if err != nil {
		return nil, withoutConnString(err)
	}
	if !strings.Contains(text, "pool_max_conns") {
		pool.MaxConns = maxConns
	}
	conn := pool.ConnConfig
	hasTimeout := conn.ConnectTimeout != 0
	if err := applyClientParams(&conn.Config); err != nil || hasTimeout {
		return pool, err
	}
	setDefaultTimeouts(&conn.Config)
	return pool, nil
}

// setDefaultTimeouts lets a slow server finish a login, unless another host might be faster.
func setDefaultTimeouts(c *pgconn.Config) {
	c.ConnectTimeout = connectTimeout
	if slices.ContainsFunc(c.Fallbacks, func(f *pgconn.FallbackConfig) bool { return f.Host != c.Host || f.Port != c.Port }) {
		c.ConnectTimeout = hostTimeout
	}
	dial := c.DialFunc
	c.DialFunc = func(ctx context.Context, network, addr string) (net.Conn, error) {
		ctx, cancel := context.WithTimeout(ctx, hostTimeout)
		defer cancel()
		return dial(ctx, network, addr)
	}
}

// withoutConnString removes the input from a pgx error, where passwords are
// redacted only on a best-effort basis.
func withoutConnString(err error) error {
	if file, ok := errors.AsType[*fs.PathError](err); ok {
		return fmt.Errorf("%w: %w", dlmurl.ErrFile, setting.HideSecret(file))
	}
	if parse, ok := errors.AsType[*pgconn.ParseConfigError](err); ok {
		parse.ConnString = ""
	}
	text := strings.TrimPrefix(err.Error(), "cannot parse ``: ")
	switch {
	case strings.HasPrefix(text, "failed to parse as keyword/value"):
		text = "malformed key=value string; put values that contain spaces in single quotes"
	case strings.Contains(text, "sslmode is invalid"):
		text += "; " + sslModeFix
	case strings.Contains(text, `"sslcert" and "sslkey"`):
		text += "; for the server's CA certificate, write sslrootcert"
	}
	return errors.New(text)
}

// Addrs returns the servers of a configuration.
func Addrs(config *pgx.ConnConfig) []string {
	var addrs []string
	for _, target := range targets(&config.Config) {
		_, addr := pgconn.NetworkAddress(target.Host, target.Port)
		addrs = append(addrs, addr)
	}
	return slices.Compact(addrs)
}
