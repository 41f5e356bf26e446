// Package mysqlurl turns the MySQL URL of a store or a journal into a connector of go-sql-driver.
package mysqlurl

import (
	"cmp"
	"errors"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"

	"github.com/go-sql-driver/mysql"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/internal/setting"
	"github.com/go-dlm/dlm/internal/storeurl"
)

const defaultPoolSize = 16

// StoreParams are the parameters that only the store uses.
var StoreParams = []string{"liveness_window", "poll_interval", "clock_skew", "server_clock", "allow_multi_primary", "token_offset"}

// URL is a parsed URL or DSN. It is the connector of its pools.
type URL struct {
	Config   *mysql.Config
	Password func() string
	TLS      storeurl.TLSSource // nil for plaintext
	PoolSize int
	// Table and Prefix select a set of locks. They are empty by default.
	Table, Prefix string
}

// Database is the dlmurl.Schema of a MySQL store.
type Database interface {
	// Connector returns how the store connects. The caller must not change it.
	Connector() *URL
}

// Connector implements [Database].
func (m *URL) Connector() *URL { return m }

// SameDatabase reports whether two URLs name the same server and database.
func (m *URL) SameDatabase(other *URL) bool {
	return m.Config.Addr == other.Config.Addr && m.Config.DBName == other.Config.DBName
}

var (
	dsnAddress = regexp.MustCompile(`(^|@)\w+\(`)
	dsnParts   = regexp.MustCompile(`(?s)^(?:(.*)@)?(?:(tcp[46]?|unix)(?:\(([^()@]*)\))?)?/([^?@]*)(?:\?(.*))?$`)
	dsnHost    = regexp.MustCompile(`^[\w.:\[\]-]*$`)
)

// dsnToURL rewrites the driver's DSN, whose user and password are not percent-encoded.
// It returns a URL unchanged.
func dsnToURL(text string) (string, error) {
	dsn := strings.TrimPrefix(strings.TrimPrefix(text, "mysql://"), "mariadb://")
	// After a scheme, only an address in parentheses tells a DSN from a URL.
	if !setting.IsMySQLDSN(dsn) || dsn != text && !dsnAddress.MatchString(dsn) {
		return text, nil
	}
	parts := dsnParts.FindStringSubmatch(dsn)
	if parts == nil || parts[2] != "unix" && !dsnHost.MatchString(parts[3]) {
		return "", errors.New("malformed DSN; write USER:PASSWORD@tcp(HOST:PORT)/DATABASE or USER:PASSWORD@unix(/PATH)/DATABASE")
	}
	host, query := parts[3], parts[5]
	if parts[2] == "unix" {
		host, query = "", "socket="+url.QueryEscape(cmp.Or(host, "/tmp/mysql.sock"))+"&"+query
	} else if host == "" || host[0] == ':' {
		host = "127.0.0.1" + host // as in the driver
	}
	name, password, hasPassword := strings.Cut(parts[1], ":")
	user := url.User(name)
	if hasPassword {
		user = url.UserPassword(name, password)
	}
	return "mysql://" + user.String() + "@" + host + "/" + parts[4] + "?" + query, nil
}

// Parse parses a URL or DSN. takeOwn takes the caller's parameters, before the driver gets the rest.
func Parse(text string, env dlmurl.Env, takeOwn func(*storeurl.URL)) (*URL, error) {
	text, err := dsnToURL(text)
	if err != nil {
		return nil, err
	}
	u, err := storeurl.Parse(text, env)
	if err != nil {
		return nil, err
	}
	u.RejectStrayAt()
	m := &URL{
		Password: u.SecretSource("password", "DLM_MYSQL_PASSWORD"),
		PoolSize: cmp.Or(u.Int("pool_max_conns", 1, 10000), defaultPoolSize),
	}
	takeOwn(u)
	m.takeNames(u)
	user, _ := u.Take("user")
	network, addr := takeAddress(u)
	plaintextFallback := m.takeTLS(u)
	m.Config = takeDriverParams(u)
	m.Config.User, m.Config.Net, m.Config.Addr = cmp.Or(user, u.Username("DLM_MYSQL_USER")), network, addr
	m.Config.AllowFallbackToPlaintext = m.Config.AllowFallbackToPlaintext || plaintextFallback
	switch m.Config.DBName = strings.TrimPrefix(u.Path, "/"); {
	case m.Config.DBName == "":
		u.Failf("the name of the database is missing; write %s://HOST/DATABASE", u.Scheme)
	case strings.ContainsAny(m.Config.DBName, "/\x00"):
		u.Failf("the path must be only the name of a database; for a set of locks within it, use the parameter prefix")
	}
	return m, u.Finish()
}

func takeAddress(u *storeurl.URL) (network, addr string) {
	if socket, ok := u.Take("socket"); ok {
		if !strings.HasPrefix(socket, "/") || len(u.Hosts) > 0 && !slices.Equal(u.Hosts, []string{"localhost"}) {
			u.Failf("a socket needs an absolute path and a URL without a host")
		}
		return "unix", socket
	}
	if len(u.Hosts) > 1 {
		u.Failf("the URL has several hosts; name only the primary, or a proxy or DNS name that follows it")
	}
	return "tcp", u.Addrs("3306")[0]
}

// tlsModes maps the values of tls, and those of the mysql client's ssl-mode, to the former.
var tlsModes = map[string]string{
	"true": "true", "1": "true", "verify_ca": "true", "verify_identity": "true",
	"false": "false", "0": "false", "disabled": "false",
	"skip-verify": "skip-verify", "required": "skip-verify", "preferred": "preferred",
}

// takeTLS reports whether a server without TLS is acceptable too.
func (m *URL) takeTLS(u *storeurl.URL) (plaintextFallback bool) {
	mode := "false"
	configured := slices.ContainsFunc([]string{"ca", "cert", "key", "server_name", "insecure"}, u.Params.Has)
	if configured {
		mode = "true"
	}
	if u.Params.Has("tls") && u.Params.Has("ssl-mode") {
		u.Failf("parameters tls and ssl-mode cannot be combined")
	}
	for _, name := range []string{"tls", "ssl-mode"} {
		if value, ok := u.Take(name); ok {
			mode = tlsModes[strings.ToLower(value)]
		}
	}
	switch {
	case mode == "":
		u.Failf("parameter tls must be true, false, skip-verify or preferred, and ssl-mode one of the mysql client's; " +
			"for certificates, use the parameters ca, cert and key")
	case mode == "false" && configured:
		u.Failf("parameters ca, cert, key, server_name and insecure need tls=true")
	case mode == "false":
		return false
	case mode != "true" && u.Params.Has("ca"):
		u.Failf("parameter ca needs tls=true, which verifies the server's certificate")
	case mode != "true":
		u.Params.Set("insecure", "true")
	}
	m.TLS = u.TLSSource(true, u.Scheme, storeurl.TLSEnv{})
	return mode == "preferred"
}

var paramName = regexp.MustCompile(`^\w+$`)

// takeDriverParams passes all remaining parameters to the driver, which sends those that
// it does not know to the server as session variables.
func takeDriverParams(u *storeurl.URL) *mysql.Config {
	config, dsn := mysql.NewConfig(), "/?"
	for _, name := range slices.Sorted(maps.Keys(u.Params)) {
		value, _ := u.Take(name)
		if slices.Contains([]string{"useSSL", "requireSSL", "sslMode"}, name) {
			u.Failf("parameter %s is JDBC's; write tls=true or tls=false", name)
			continue
		}
		if !paramName.MatchString(name) || name == "strict" { // the driver panics on this one
			u.Failf("unknown parameter %q", name)
			continue
		}
		if strings.EqualFold(name, "autocommit") { // nothing else uses the pool
			continue
		}
		dsn += "&" + name + "=" + strings.ReplaceAll(url.QueryEscape(value), "%2C", ",")
		parsed, err := mysql.ParseDSN(dsn)
		if err != nil { // it would quote the value
			u.Failf("parameter %s has a value that the MySQL driver rejects", name)
			continue
		}
		config = parsed
	}
	// The server goes on with a statement whose client has given up, and each retry would add one.
	params := map[string]string{"autocommit": "1", "innodb_lock_wait_timeout": "5", "lock_wait_timeout": "5"}
	for name, value := range config.Params {
		params[strings.ToLower(name)] = value
	}
	config.Params = params
	config.Logger, config.RejectReadOnly, config.AllowAllFiles = &mysql.NopLogger{}, false, false
	return config
}
