// Package storeurl holds what the backends' URL parsers share: host lists,
// parameters, secrets and TLS settings. Its errors never quote a secret.
package storeurl

import (
	"errors"
	"fmt"
	"net"
	"net/url"
	"regexp"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/dlmurl"
)

// URL is a store URL being parsed. Its methods record the first error, which
// [URL.Finish] returns.
type URL struct {
	// URL has everything but the hosts.
	*url.URL
	// Hosts are the comma-separated hosts, each with its port if it has one.
	Hosts []string
	// Params are the parameters that have not been taken yet.
	Params url.Values

	env          dlmurl.Env
	err          error
	hostsFromEnv bool
}

// Errors from net/url quote the input, so they are replaced by this one.
var errSyntax = errors.New("not a URL; check the port, and percent-encode special characters in the user and password, " +
	"such as %2F for /, %40 for @ and %25 for %")

// After the wrong separator, a secret would become part of a name or a message.
var (
	secretInPath  = regexp.MustCompile(`[&;]\w*(password|token)=`)
	secretInValue = regexp.MustCompile(`[?, ]\w*(password|token)=`)
)

// FromParams returns a URL that has only parameters.
func FromParams(params url.Values, env dlmurl.Env) *URL {
	return &URL{URL: &url.URL{}, Params: params, env: env}
}

// Parse splits a URL. Unlike [url.Parse], it accepts several hosts.
func Parse(text string, env dlmurl.Env) (*URL, error) {
	scheme, rest, _ := strings.Cut(text, ":")
	rest, ok := strings.CutPrefix(rest, "//")
	if !ok && rest != "" && rest[0] != '/' && rest[0] != '?' {
		return nil, fmt.Errorf("write %s:// with two slashes", scheme)
	}
	authority, tail := rest, ""
	if i := strings.IndexAny(rest, "/?#"); i >= 0 {
		authority, tail = rest[:i], rest[i:]
	}
	at := strings.LastIndexByte(authority, '@') + 1
	parsed, err := url.Parse(scheme + "://" + authority[:at] + tail)
	if err != nil {
		return nil, errSyntax
	}
	if parsed.Fragment != "" {
		return nil, errors.New("the URL contains #; write %23 instead")
	}
	if secretInPath.MatchString(authority[at:]+parsed.EscapedPath()) || secretInValue.MatchString(parsed.RawQuery) {
		return nil, errors.New("write ? before the first parameter and & between parameters")
	}
	u := &URL{URL: parsed, env: env}
	if u.Params, err = url.ParseQuery(parsed.RawQuery); err != nil {
		return nil, errors.New("malformed parameters; write %25 for %, %26 for &, and %3B for ;")
	}
	if u.Hosts, err = splitHosts(authority[at:]); err != nil {
		return nil, err
	}
	return u, nil
}

func splitHosts(list string) ([]string, error) {
	if list == "" {
		return nil, nil
	}
	hosts := strings.Split(list, ",")
	for i, host := range hosts {
		if strings.HasPrefix(strings.ToUpper(host), "%2F") {
			continue // libpq's form of a socket directory
		}
		if !strings.HasPrefix(host, "[") && strings.Count(host, ":") > 1 {
			return nil, errors.New("a host has several colons; put an IPv6 address in [brackets]")
		}
		one, err := url.Parse("//" + strings.TrimSpace(host))
		if err != nil {
			return nil, errSyntax
		}
		if _, err := strconv.ParseUint(one.Port(), 10, 16); one.Port() != "" && err != nil {
			return nil, errSyntax
		}
		hosts[i] = one.Host
	}
	return hosts, nil
}

var credentialParam = regexp.MustCompile(`(^|&)(user|username|password|token)=[^&]*`)

// strayAt reports an @ after the host. It usually means that a / or ? in the
// password ended the host early, so the path and parameters may be secret.
func (u *URL) strayAt() bool {
	return (len(u.Hosts) > 0 || u.User != nil) &&
		strings.Contains(u.EscapedPath()+credentialParam.ReplaceAllString(u.RawQuery, ""), "@")
}

var errStrayAt = errors.New("the URL has an @ after the host; in the user and password write %2F for / and %3F for ?, " +
	"and elsewhere %40 for @")

// RejectStrayAt records an error if there is an @ after the host.
func (u *URL) RejectStrayAt() {
	if u.strayAt() {
		u.Check(errStrayAt)
	}
}

// Addrs returns the hosts as host:port. At least one is required.
func (u *URL) Addrs(defaultPort string) []string {
	hosts := u.Hosts
	if len(hosts) == 0 {
		hosts = []string{""}
	}
	addrs := make([]string, len(hosts))
	for i, host := range hosts {
		if host == "" || host[0] == ':' || host[0] == '%' {
			u.Failf("a host is missing, as in %s://localhost", u.Scheme)
		}
		host = strings.TrimSuffix(host, ":")
		if _, _, err := net.SplitHostPort(host); err != nil {
			host = net.JoinHostPort(strings.Trim(host, "[]"), defaultPort)
		}
		addrs[i] = host
	}
	return addrs
}

// Prefix returns the path as a key prefix that ends in a slash, or "".
func (u *URL) Prefix() string {
	if prefix := strings.Trim(u.Path, "/"); prefix != "" {
		return prefix + "/"
	}
	return ""
}

// Getenv returns an environment variable without surrounding whitespace.
func (u *URL) Getenv(name string) string {
	value, _ := u.env(name)
	return strings.TrimSpace(value)
}
