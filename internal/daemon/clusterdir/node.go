package clusterdir

import (
	"net"
	"net/netip"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"github.com/go-dlm/dlm/backends/raftlock"
)

const defaultPort = 7420

// Node is one member of the cluster.
type Node struct {
	Name     string `json:"name"`
	Host     string `json:"host"`
	Port     uint16 `json:"port"`
	PeerPort uint16 `json:"peer_port"`
}

// Addr returns the address of the node's API.
func (n Node) Addr() string { return hostPort(n.Host, n.Port) }

func (n Node) peerAddr() string { return hostPort(n.Host, n.PeerPort) }

func hostPort(host string, port uint16) string {
	return net.JoinHostPort(host, strconv.Itoa(int(port)))
}

var (
	nodeName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,49}$`)
	// The last label is not a number, so a mistyped IPv4 address is not a name.
	hostName = regexp.MustCompile(`^([a-z0-9_][a-z0-9_-]{0,62}\.)*[0-9]*[a-z_-][a-z0-9_-]*$`)
	// hostAndPorts matches all but a bare IPv6 address.
	hostAndPorts = regexp.MustCompile(`^(\[[^\]]*\]|[^:]*)(?::([^:]+))?(?::([^:]+))?$`)
)

// parseNode parses NAME=HOST[:PORT[:PEER-PORT]]. A port that is left out is 0.
func parseNode(text string) (Node, error) {
	name, address, ok := strings.Cut(strings.TrimSpace(text), "=")
	parts := hostAndPorts.FindStringSubmatch(address)
	if _, err := netip.ParseAddr(address); err == nil {
		parts = []string{address, address, "", ""}
	}
	if !ok || parts == nil || strings.ContainsAny(address, "/,=") {
		return Node{}, invalidf("node %q must have the form NAME=HOST[:PORT[:PEER-PORT]], with an IPv6 address in [brackets]", text)
	}
	n := Node{Name: name, Host: normalizeHost(parts[1])}
	for i, port := range []*uint16{&n.Port, &n.PeerPort} {
		number, err := strconv.ParseUint(parts[2+i], 10, 16)
		if *port = uint16(number); parts[2+i] != "" && (err != nil || number == 0) {
			return n, invalidf("node %q: the port %q must be between 1 and 65535", name, parts[2+i])
		}
	}
	return n, nil
}

func parseNodes(texts []string) (nodes []Node, err error) {
	for _, text := range texts {
		n, err := parseNode(text)
		if err != nil {
			return nil, err
		}
		nodes = append(nodes, n)
	}
	return nodes, nil
}

func normalizeHost(host string) string {
	if ip, err := netip.ParseAddr(strings.TrimSuffix(strings.TrimPrefix(host, "["), "]")); err == nil {
		return ip.Unmap().String()
	}
	return strings.TrimSuffix(strings.ToLower(host), ".")
}

func checkHost(host string) error {
	ip, err := netip.ParseAddr(host)
	switch {
	case err == nil && (ip.IsUnspecified() || ip.IsMulticast() || ip.Zone() != ""):
		return invalidf("%q is not an address that other machines can dial", host)
	case err != nil && (!hostName.MatchString(host) || len(host) > 200 || host[0] == '_'):
		return invalidf("%q is not a host name or an IP address", host)
	case host == raftlock.DefaultPeerName:
		return invalidf("the name %q is reserved for peer certificates", host)
	}
	return nil
}

func (n Node) isLoopback() bool { return n.Host == "localhost" || net.ParseIP(n.Host).IsLoopback() }

// sharesPorts reports whether two nodes cannot use the same port.
func (n Node) sharesPorts(other Node) bool {
	local := []string{"localhost", "127.0.0.1", "::1"}
	return n.Host == other.Host || slices.Contains(local, n.Host) && slices.Contains(local, other.Host)
}

// listenHost is empty for all addresses. The host itself may be translated on the way,
// or resolve to loopback on its own machine.
func (n Node) listenHost() string {
	if n.isLoopback() {
		return n.Host
	}
	return ""
}

// assignPorts gives each missing port the next number that is free on the node's host.
func (c *Cluster) assignPorts() {
	for i := range c.Nodes {
		n := &c.Nodes[i]
		free := func(port uint16) uint16 {
			for port != 0 && c.users(*n, port) > 0 {
				port++
			}
			return port
		}
		if n.Port == 0 {
			n.Port = free(defaultPort)
		}
		if n.PeerPort == 0 {
			n.PeerPort = free(n.Port + 1)
		}
	}
}

// users counts the listeners on a port of a node's host.
func (c *Cluster) users(n Node, port uint16) (count int) {
	for _, other := range c.Nodes {
		for _, used := range []uint16{other.Port, other.PeerPort} {
			if used == port && n.sharesPorts(other) {
				count++
			}
		}
	}
	return count
}

func (c *Cluster) index(name string) (int, error) {
	i := slices.IndexFunc(c.Nodes, func(n Node) bool { return n.Name == name })
	if i < 0 {
		return 0, invalidf("the cluster has no node %q", name)
	}
	return i, nil
}

func (c *Cluster) check() error {
	if len(c.Nodes) == 0 {
		return invalidf("the cluster needs a node")
	}
	for _, name := range c.ServerNames {
		if err := checkHost(name); err != nil {
			return invalidf("server name: %w", err)
		}
	}
	for i, n := range c.Nodes {
		if err := c.checkNode(n, c.Nodes[:i]); err != nil {
			return invalidf("node %q: %w", n.Name, err)
		}
	}
	return nil
}

func (c *Cluster) checkNode(n Node, earlier []Node) error {
	if err := checkHost(n.Host); err != nil {
		return err
	}
	switch {
	case !nodeName.MatchString(n.Name):
		return invalidf("the name must have 1 to 50 letters, digits, dots, hyphens or underscores, and begin with a letter or digit")
	case slices.Contains([]string{manifestFile, bundleFile, caDir, tokenDir, backupDir}, strings.ToLower(n.Name)):
		return invalidf("the name is reserved")
	case slices.ContainsFunc(earlier, func(other Node) bool { return strings.EqualFold(other.Name, n.Name) }):
		return invalidf("another node has this name")
	case n.isLoopback() != c.Nodes[0].isLoopback():
		return invalidf("it is on %s and %q on %s, but other machines cannot reach a loopback address", n.Host, c.Nodes[0].Name, c.Nodes[0].Host)
	}
	for _, port := range []uint16{n.Port, n.PeerPort} {
		if port == 0 {
			return invalidf("no port is free above %d; write HOST:PORT:PEER-PORT", n.Port)
		}
		if c.users(n, port) > 1 {
			return invalidf("port %d of %s is used twice", port, n.Host)
		}
	}
	return nil
}
