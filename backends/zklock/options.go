package zklock

import (
	"crypto/tls"
	"log/slog"
	"net"
	"slices"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/go-zookeeper/zk"
)

// Options configures a backend. Nil means the defaults, and so does the zero
// value of each field.
type Options struct {
	// SessionTimeout is the timeout to request. By default the server clamps it to
	// between 2 and 20 ticks. A dead process keeps its locks for this long, and a
	// lock survives a disconnection of about half of it. It must be between 100ms
	// and 1h. Defaults to 20s.
	SessionTimeout time.Duration
	// Chroot is prepended to all paths, such as "/app". It must exist, or the user
	// must have permission to create it. Defaults to none.
	Chroot string
	// Root is the parent node of all locks, and is created if it is missing. Clients
	// exclude each other only if they use the same one. Defaults to "/dlm".
	Root string
	// Auth is "name:password" for digest authentication. Defaults to none.
	Auth string
	// ACL applies to all created nodes. Every client needs READ, WRITE, CREATE and
	// DELETE on them. Defaults to all permissions for the user of Auth, or for
	// everyone if Auth is empty.
	ACL []zk.ACL
	// Dial connects to a server. It may be called concurrently. Defaults to
	// [net.DialTimeout].
	Dial func(network, address string, timeout time.Duration) (net.Conn, error)
	// TLS enables TLS on the connections from Dial. An empty ServerName defaults to
	// the server's host. Nil means plain TCP.
	TLS *tls.Config
	// Logger receives a warning when fencing tokens restart because ZooKeeper
	// lost data. Defaults to [slog.Default].
	Logger *slog.Logger
	// TokenOffset is added to the store's fencing tokens, so that they continue above those
	// of an earlier store. From 0 to 9e15; see [driver.Properties.TokenOffset].
	TokenOffset int64

	// A URL sets these, to read Auth and TLS from their files again.
	authSource func() string
	tlsSource  func() *tls.Config
}

const (
	defaultSessionTimeout = 20 * time.Second
	minSessionTimeout     = 100 * time.Millisecond
	maxSessionTimeout     = time.Hour
	defaultRoot           = "/dlm"
	maxPathLen            = 256
	defaultPort           = "2181"
	maxACLBytes           = 64 << 10
	maxServers            = 64
)

// Validate checks servers and options as [New] does, and opens nothing.
func Validate(servers []string, opts *Options) error {
	if _, err := checkServers(servers); err != nil {
		return err
	}
	_, err := opts.withDefaults()
	return err
}

// withDefaults checks the options and fills in the defaults.
func (o *Options) withDefaults() (Options, error) {
	var opts Options
	if o != nil {
		opts = *o
	}
	if opts.SessionTimeout == 0 {
		opts.SessionTimeout = defaultSessionTimeout
	}
	if opts.SessionTimeout < minSessionTimeout || opts.SessionTimeout > maxSessionTimeout {
		return opts, pkg.Invalidf("Options.SessionTimeout is %v, must be between %v and %v",
			opts.SessionTimeout, minSessionTimeout, maxSessionTimeout)
	}
	if opts.Root == "" {
		opts.Root = defaultRoot
	}
	if opts.Chroot == "/" {
		opts.Chroot = ""
	}
	if err := checkPath("Options.Root", opts.Root); err != nil {
		return opts, err
	}
	if opts.Chroot != "" {
		if err := checkPath("Options.Chroot", opts.Chroot); err != nil {
			return opts, err
		}
	}
	if name, password, ok := strings.Cut(opts.Auth, ":"); opts.Auth != "" && (!ok || name == "" || password == "") {
		return opts, pkg.Invalidf("Options.Auth must be a name, a colon and a password")
	}
	switch {
	case len(opts.ACL) > 0:
		opts.ACL = slices.Clone(opts.ACL)
	case opts.Auth != "":
		opts.ACL = zk.AuthACL(zk.PermAll)
	default:
		opts.ACL = zk.WorldACL(zk.PermAll)
	}
	const needed = zk.PermRead | zk.PermWrite | zk.PermCreate | zk.PermDelete
	for i, a := range opts.ACL {
		if a.Scheme == "" || a.Perms == 0 || a.Perms&^zk.PermAll != 0 {
			return opts, pkg.Invalidf("Options.ACL[%d] is %+v, must have a scheme and permissions within zk.PermAll", i, a)
		}
	}
	if !slices.ContainsFunc(opts.ACL, func(a zk.ACL) bool { return a.Perms&needed == needed }) {
		return opts, pkg.Invalidf("Options.ACL gives nobody permission to read, write, create and delete")
	}
	if n := aclBytes(opts.ACL); n > maxACLBytes {
		return opts, pkg.Invalidf("Options.ACL has %d bytes, must have at most %d to fit in jute.maxbuffer", n, maxACLBytes)
	}
	if opts.Dial == nil {
		opts.Dial = net.DialTimeout
	}
	return opts, nil
}

// checkPath checks a path as ZooKeeper does.
func checkPath(field, path string) error {
	switch {
	case len(path) > maxPathLen:
		return pkg.Invalidf("%s has %d bytes, must have at most %d", field, len(path), maxPathLen)
	case !strings.HasPrefix(path, "/") || len(path) < 2 || strings.HasSuffix(path, "/"):
		return pkg.Invalidf("%s is %q, must begin with a slash and not end with one", field, path)
	case !utf8.ValidString(path) || strings.ContainsFunc(path, func(r rune) bool {
		return unicode.IsControl(r) || r >= 0xd800 && r <= 0xf8ff || r >= 0xfff0
	}):
		return pkg.Invalidf("%s is %q, must be UTF-8 that ZooKeeper allows in paths", field, path)
	}
	for part := range strings.SplitSeq(path[1:], "/") {
		if part == "" || part == "." || part == ".." {
			return pkg.Invalidf("%s is %q, must have no part that is empty, . or ..", field, path)
		}
	}
	if path == "/zookeeper" || strings.HasPrefix(path, "/zookeeper/") {
		return pkg.Invalidf("%s is %q, which ZooKeeper reserves", field, path)
	}
	return nil
}

// checkServers returns the addresses with their ports.
func checkServers(servers []string) ([]string, error) {
	if len(servers) == 0 || len(servers) > maxServers {
		return nil, pkg.Invalidf("there are %d servers, must be between 1 and %d", len(servers), maxServers)
	}
	list := make([]string, len(servers))
	for i, s := range servers {
		host, port, err := net.SplitHostPort(s)
		if err != nil {
			host, port = strings.Trim(s, "[]"), defaultPort
			if strings.Contains(host, ":") && net.ParseIP(host) == nil {
				return nil, pkg.Invalidf("servers[%d] is %q, must be host:port", i, s)
			}
		}
		if host == "" || port == "" || strings.ContainsAny(host, "/, ") {
			return nil, pkg.Invalidf("servers[%d] is %q, must be host:port", i, s)
		}
		list[i] = net.JoinHostPort(host, port)
	}
	return list, nil
}
