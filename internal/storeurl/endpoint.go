package storeurl

import (
	"net/url"
	"strings"
)

// Endpoint describes where the servers of a URL came from.
type Endpoint struct {
	// Socket is the path of a Unix socket. If it is empty, use [URL.Addrs].
	Socket string
	// FromEnv reports that the URL named no server.
	FromEnv bool
	// Scheme is the scheme in the environment variable, or "".
	Scheme string
}

// Endpoint takes the socket parameter. If the URL has neither that nor a host,
// it fills in the hosts from a variable such as ETCDCTL_ENDPOINTS.
func (u *URL) Endpoint(variable string) Endpoint {
	if socket, ok := u.Take("socket"); ok {
		if len(u.Hosts) > 0 || !strings.HasPrefix(socket, "/") {
			u.Failf("parameter socket needs an absolute path and a URL without a host")
		}
		return Endpoint{Socket: socket}
	}
	if len(u.Hosts) > 0 {
		u.hideForeignEnv(variable)
		return Endpoint{}
	}
	u.hostsFromEnv = true
	list := u.Getenv(variable)
	if list == "" {
		u.Failf("a host is missing; write %s://HOST or set %s", u.Scheme, variable)
	}
	if socket, ok := strings.CutPrefix(list, "unix:///"); ok {
		return Endpoint{Socket: "/" + socket, FromEnv: true, Scheme: "unix"}
	}
	e := Endpoint{FromEnv: true}
	for entry := range strings.SplitSeq(list, ",") {
		entry = strings.TrimSuffix(strings.TrimSpace(entry), "/")
		if scheme, host, ok := strings.Cut(entry, "://"); ok {
			if scheme != "http" && scheme != "https" || e.Scheme != "" && e.Scheme != scheme {
				u.Failf("%s must use either http:// or https:// throughout", variable)
			}
			e.Scheme, entry = scheme, host
		}
		hosts, err := splitHosts(entry)
		if err != nil || strings.ContainsAny(entry, "@/?#") {
			u.Failf("%s must list HOST:PORT addresses, without credentials or a path", variable)
		}
		u.Hosts = append(u.Hosts, hosts...)
	}
	return e
}

// hideForeignEnv hides a tool's variables, such as ETCDCTL_*, if its address
// variable names none of the URL's hosts. Their certificates and passwords then
// belong to another cluster.
func (u *URL) hideForeignEnv(variable string) {
	list := u.Getenv(variable)
	if list == "" {
		return
	}
	for entry := range strings.SplitSeq(list, ",") {
		entry = strings.TrimSuffix(strings.TrimSpace(entry), "/")
		theirs := url.URL{Host: entry[strings.LastIndexByte(entry, '/')+1:]}
		for _, host := range u.Hosts {
			ours := url.URL{Host: host}
			samePort := ours.Port() == theirs.Port() || ours.Port() == "" || theirs.Port() == ""
			if samePort && strings.EqualFold(ours.Hostname(), theirs.Hostname()) {
				return
			}
		}
	}
	tool, _, _ := strings.Cut(variable, "_")
	env := u.env
	u.env = func(name string) (string, bool) {
		if strings.HasPrefix(name, tool+"_") {
			return "", false
		}
		return env(name)
	}
}
