package mysqllock

import (
	"cmp"
	"context"
	"database/sql"
	sqldriver "database/sql/driver"
	"errors"
	"fmt"
	"maps"
	"net/url"
	"regexp"
	"slices"
	"strings"
	"time"

	"github.com/go-sql-driver/mysql"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/intent"
	"github.com/go-dlm/dlm/internal/setting"
	"github.com/go-dlm/dlm/internal/storeurl"
)

func init() { dlmurl.Register(parseURL, "mysql", "mariadb") }

const (
	defaultPoolSize = 16
	// connectTimeout applies when database/sql connects in the background.
	connectTimeout = 5 * time.Second
)

// mysqlURL is a parsed URL or DSN. It is the connector of its pools.
type mysqlURL struct {
	config   *mysql.Config
	password func() string
	tls      storeurl.TLSSource // nil for plaintext
	opts     Options
	poolSize int
	create   bool
}

func parseURL(text string, env dlmurl.Env) (*dlmurl.Store, error) {
	m, err := newMySQLURL(text, env)
	if err != nil {
		return nil, err
	}
	store := &dlmurl.Store{Name: "mysql", Addrs: []string{m.config.Addr}, NegotiatesTLS: true, Schema: m, Open: m.open}
	if m.create {
		store.Notes = []driver.Finding{{
			Check: "create_schema", Detail: "with create_schema=true, every command, including doctor, creates the table if needed",
		}}
	}
	return store, nil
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

func newMySQLURL(text string, env dlmurl.Env) (*mysqlURL, error) {
	text, err := dsnToURL(text)
	if err != nil {
		return nil, err
	}
	u, err := storeurl.Parse(text, env)
	if err != nil {
		return nil, err
	}
	u.RejectStrayAt()
	m := &mysqlURL{
		password: u.SecretSource("password", "DLM_MYSQL_PASSWORD"),
		poolSize: cmp.Or(u.Int("pool_max_conns", 1, 10000), defaultPoolSize),
		create:   u.Bool("create_schema"),
		opts:     takeOptions(u),
	}
	user, _ := u.Take("user")
	network, addr := takeAddress(u)
	plaintextFallback := m.takeTLS(u)
	m.config = takeDriverParams(u)
	m.config.User, m.config.Net, m.config.Addr = cmp.Or(user, u.Username("DLM_MYSQL_USER")), network, addr
	m.config.AllowFallbackToPlaintext = m.config.AllowFallbackToPlaintext || plaintextFallback
	switch m.config.DBName = strings.TrimPrefix(u.Path, "/"); {
	case m.config.DBName == "":
		u.Failf("the name of the database is missing; write %s://HOST/DATABASE", u.Scheme)
	case strings.ContainsAny(m.config.DBName, "/\x00"):
		u.Failf("the path must be only the name of a database; for a set of locks within it, use the parameter prefix")
	}
	return m, u.Finish()
}

func takeOptions(u *storeurl.URL) Options {
	o := Options{
		LivenessWindow:    u.Duration("liveness_window", 10*time.Millisecond, time.Hour),
		PollInterval:      u.Duration("poll_interval", time.Millisecond, time.Minute),
		ClockSkew:         u.Duration("clock_skew", 0, time.Hour),
		IgnoreServerClock: u.Params.Has("server_clock") && !u.Bool("server_clock"),
		AllowMultiPrimary: u.Bool("allow_multi_primary"),
		TokenOffset:       u.TokenOffset(),
	}
	if o.Prefix, _ = u.Take("prefix"); !validPrefix(o.Prefix) {
		u.Failf("parameter prefix must be up to %d bytes of UTF-8", maxPrefixLen)
	}
	if o.Table, _ = u.Take("table"); o.Table != "" && !tableName.MatchString(o.Table) {
		u.Failf("parameter table must be %s", tableRule)
	}
	return o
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
func (m *mysqlURL) takeTLS(u *storeurl.URL) (plaintextFallback bool) {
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
	m.tls = u.TLSSource(true, u.Scheme, storeurl.TLSEnv{})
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

// Connect implements driver.Connector. It reads the password and certificate files again.
func (m *mysqlURL) Connect(ctx context.Context) (_ sqldriver.Conn, err error) {
	defer pkg.Recover(&err) // the driver panics on some malformed greetings
	_, hasDeadline := ctx.Deadline()
	if _, forCall := intent.Of(ctx); !hasDeadline && !forCall {
		var cancel context.CancelFunc
		ctx, cancel = context.WithTimeout(ctx, cmp.Or(m.config.Timeout, connectTimeout))
		defer cancel()
	}
	config := m.config.Clone()
	config.Passwd = m.password()
	if m.tls != nil {
		config.TLS = m.tls.For(config.Addr)
	}
	connector, err := mysql.NewConnector(config)
	if err != nil {
		return nil, err
	}
	return connector.Connect(ctx)
}

// Driver implements driver.Connector.
func (m *mysqlURL) Driver() sqldriver.Driver { return mysql.MySQLDriver{} }

func (m *mysqlURL) open(ctx context.Context) (driver.Backend, error) {
	db := sql.OpenDB(m)
	db.SetMaxOpenConns(m.poolSize)
	db.SetMaxIdleConns(m.poolSize)
	db.SetConnMaxIdleTime(time.Minute)
	if m.create {
		if err := CreateSchema(ctx, db, &m.opts); err != nil {
			return nil, errors.Join(err, db.Close())
		}
	}
	b, err := New(db, &m.opts)
	if err == nil {
		b.store.private = true
	}
	return storeurl.Adopt(b, err, func() error {
		_ = db.Close() // it reports connections that were broken already
		return nil
	})
}

// SQL implements dlmurl.Schema.
func (m *mysqlURL) SQL(accounts ...string) (string, error) {
	text, err := SchemaSQL(&m.opts)
	if err != nil {
		return "", err
	}
	for _, account := range accounts {
		grant, err := GrantSQL(account, &m.opts)
		if err != nil {
			return "", err
		}
		text += "\n" + grant
	}
	return text, nil
}

// Apply implements dlmurl.Schema.
func (m *mysqlURL) Apply(ctx context.Context, accounts ...string) error {
	db := sql.OpenDB(m)
	defer db.Close()
	s, err := newStore(db, &m.opts)
	if err != nil {
		return err
	}
	grants := make([]string, len(accounts))
	for i, account := range accounts {
		if grants[i], err = s.opts.grantStatement(account); err != nil {
			return err
		}
	}
	if err := s.createSchema(ctx); err != nil {
		return err
	}
	for i, grant := range grants {
		if err := s.administer(ctx, grant, "GRANT OPTION"); err != nil {
			return fmt.Errorf("the table exists, but granting permissions to %s failed; check that the account exists: %w", accounts[i], err)
		}
	}
	return nil
}
