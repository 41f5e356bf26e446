package raftlock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"log/slog"
	"net"
	"slices"
	"strconv"
	"strings"
	"time"
	"unicode"
	"unicode/utf8"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/backends/raftlock/internal/engine"
	"github.com/go-dlm/dlm/backends/raftlock/internal/formation"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/history"
)

// Config configures a [Node]. Only Dir is required.
type Config struct {
	// Dir is the data directory. It is created if necessary.
	Dir string
	// Name labels the node for operators. It defaults to the peer address. The
	// node's ID is random and stored in Dir. A node with an empty Dir replaces the
	// member with its name, if that does not respond.
	Name string

	// Listen is the host:port for connections from other nodes. Without it or a
	// Listener, the node opens no port.
	Listen string
	// Listener replaces Listen. The node closes it, even if Start fails.
	Listener net.Listener
	// Advertise is the address that other nodes dial. It defaults to the bound
	// address, and is required if that is a wildcard.
	Advertise string
	// Dial replaces TCP for connections to other nodes.
	Dial func(ctx context.Context, addr string) (net.Conn, error)

	// Peers lists peer addresses. A node with an empty Dir joins the cluster of
	// any of them. If the list includes the node itself, and all listed nodes are
	// running, new and have the same list, they create a cluster. A node that is a
	// cluster of one grants nothing until the listed nodes join; see [ErrSplitCluster].
	//
	// A node with neither other peers nor AwaitAdd is standalone: it creates a
	// cluster of one. It cannot be part of a larger cluster, because it would
	// create a second one after losing its disk.
	Peers []string
	// AwaitAdd makes a node with an empty Dir wait for [Node.AddMember].
	AwaitAdd bool

	// TLS enables mutual TLS between nodes.
	TLS *PeerTLS
	// InsecurePeers allows a peer port beyond loopback without TLS. Whoever can
	// connect to that port controls the cluster.
	InsecurePeers bool

	// MaxTTL is the longest TTL that is granted, and so the time for which a
	// restored cluster must wait. It defaults to 24h. Give all nodes the same
	// three limits: those of the current leader apply.
	MaxTTL time.Duration
	// MaxLocks limits the grants in the cluster. It defaults to 1,000,000.
	MaxLocks int
	// MaxWaiters limits the tickets in the cluster. It defaults to 100,000.
	MaxWaiters int

	// HeartbeatTimeout is how long a follower waits for the leader before an
	// election. A failover takes about twice as long. It must be between 50ms and
	// 1m and equal on all nodes, and defaults to 500ms.
	HeartbeatTimeout time.Duration

	// Restore is applied before the first grant when the cluster is created. The
	// node stops if its cluster was created without it. Remove it after use: it
	// applies again if the directories are lost again, with a delay that may be too short.
	Restore *Backup

	// PauseIfEmpty makes a cluster that this node helps to create grant nothing for
	// MaxTTL, unless it is restored. Nodes that have all lost their directories look
	// like new ones, and the old holders may still be working. Set it unless the
	// cluster is known to be new. It has no effect on a cluster that exists.
	PauseIfEmpty bool
	// OnCluster, if not nil, is called before the node creates or joins a cluster, and by
	// [Start] if it has one. A program can record that outside Dir, and set PauseIfEmpty
	// from then on. An error stops the node. It must not use the node.
	OnCluster func(clusterID string) error

	// Findings, if not nil, reports on the program around this node. [Backend.Check]
	// on any member includes the result. It must not block.
	Findings func() []driver.Finding

	// Journal, if not nil, returns where this node records every hold of the cluster.
	// [Start] calls it once, with Dir locked. Return a [history.Recorder] with the options
	// Name, set to the node's ID, and Complete. Close it after the node.
	Journal func(nodeID string) Journal
	// OnHoldEnd, if not nil, receives each hold that ends while this node leads. So it is
	// called at most once in the cluster, and not when the log is replayed. It must not
	// block or use the node.
	OnHoldEnd func(history.Hold)

	// Logger receives the node's log. Nil discards it.
	Logger *slog.Logger

	explicitMaxTTL time.Duration // MaxTTL without its default
}

const maxLabelLen = 255

type configErrors []error

func (e *configErrors) addIf(wrong bool, field, format string, args ...any) {
	if wrong {
		*e = append(*e, &ConfigError{Field: field, Problem: fmt.Sprintf(format, args...)})
	}
}

// Validate returns all problems of the configuration, as joined [*ConfigError]
// values. It uses neither the disk nor the network.
func (c *Config) Validate() error {
	var errs configErrors
	errs.addIf(c.Dir == "", "Dir", "is required")
	errs.addIf(!isLabel(c.Name), "Name", "must be at most %d bytes of printable text without spaces", maxLabelLen)
	errs.addIf(c.MaxTTL != 0 && (c.MaxTTL < dlm.MinTTL || c.MaxTTL > dlm.MaxTTL),
		"MaxTTL", "is %v, must be between %v and %v", c.MaxTTL, dlm.MinTTL, dlm.MaxTTL)
	errs.addIf(c.MaxLocks < 0, "MaxLocks", "must not be negative")
	errs.addIf(c.MaxWaiters < 0, "MaxWaiters", "must not be negative")
	errs.addIf(c.HeartbeatTimeout != 0 && (c.HeartbeatTimeout < 50*time.Millisecond || c.HeartbeatTimeout > time.Minute),
		"HeartbeatTimeout", "is %v, must be between 50ms and 1m", c.HeartbeatTimeout)
	errs.addIf(c.TLS != nil && (c.TLS.Certificate == nil || c.TLS.CAs == nil && c.TLS.CASource == nil), "TLS", "needs a certificate and CAs")
	errs.addIf(c.Restore != nil && c.Restore.validate() != nil,
		"Restore", "needs a token floor between 0 and %d and a grant delay between 0 and %v", state.MaxTokenFloor, dlm.MaxTTL)
	c.validateListen(&errs)
	errs.addIf(c.Advertise != "" && !isDialable(c.Advertise), "Advertise", "is %q, must be a host:port that peers can dial", c.Advertise)
	errs.addIf(c.AwaitAdd && len(c.Peers) > 0, "AwaitAdd", "cannot be combined with a list of peers")
	for i, addr := range c.Peers {
		errs.addIf(!isDialable(addr), "Peers", "has %q, which is not a host:port that can be dialled", addr)
		errs.addIf(slices.Contains(c.Peers[:i], addr), "Peers", "has %q twice", addr)
	}
	return errors.Join(errs...)
}

func (c *Config) validateListen(errs *configErrors) {
	addr := c.Listen
	if c.Listener != nil {
		errs.addIf(addr != "", "Listen", "cannot be combined with Listener")
		addr = c.Listener.Addr().String()
	}
	if addr == "" {
		errs.addIf(len(c.Peers) > 0 || c.AwaitAdd || c.Advertise != "", "Listen", "is required for a node that has peers")
		return
	}
	host, _, ok := splitAddr(addr)
	errs.addIf(!ok, "Listen", "is %q, must be host:port", addr)
	loopback := host == "localhost" || net.ParseIP(host).IsLoopback()
	errs.addIf(ok && !loopback && c.TLS == nil && !c.InsecurePeers,
		"Listen", "is %q, which is not a loopback address: configure peer TLS, or explicitly allow insecure peers", addr)
	errs.addIf(ok && isWildcard(host) && c.Advertise == "", "Advertise", "is required when the peer port listens on all addresses")
}

func splitAddr(addr string) (host string, port uint64, ok bool) {
	host, portText, err := net.SplitHostPort(addr)
	if err == nil {
		port, err = strconv.ParseUint(portText, 10, 16)
	}
	return host, port, err == nil && isLabel(addr)
}

func isWildcard(host string) bool { return host == "" || net.ParseIP(host).IsUnspecified() }

func isDialable(addr string) bool {
	host, port, ok := splitAddr(addr)
	return ok && port != 0 && !isWildcard(host)
}

func isLabel(s string) bool {
	return len(s) <= maxLabelLen && utf8.ValidString(s) &&
		!strings.ContainsFunc(s, func(r rune) bool { return r == ' ' || !unicode.IsPrint(r) })
}

// prepare validates the configuration, opens its listener and fills in defaults.
func (c *Config) prepare() (err error) {
	if err := c.Validate(); err != nil {
		return err
	}
	if c.TLS != nil {
		if _, err := c.TLS.Verify(); err != nil {
			return &ConfigError{Field: "TLS", Problem: "has a certificate that peers would refuse: " + err.Error()}
		}
	}
	if c.Listen != "" {
		if c.Listener, err = new(net.ListenConfig).Listen(context.Background(), "tcp", c.Listen); err != nil {
			return fmt.Errorf("raftlock: peer port: %w", err)
		}
		if c.Advertise == "" && isDialable(c.Listen) {
			c.Advertise = c.Listen // keeps a host name
		}
		c.Listen = ""
	}
	c.setDefaults()
	return c.Validate() // now with the address that was bound
}

func (c *Config) setDefaults() {
	if c.Listener != nil {
		c.Advertise = cmp.Or(c.Advertise, c.Listener.Addr().String())
	}
	c.Name = cmp.Or(c.Name, c.Advertise, "standalone")
	c.Peers = slices.Sorted(slices.Values(c.Peers))
	c.explicitMaxTTL, c.MaxTTL = c.MaxTTL, cmp.Or(c.MaxTTL, 24*time.Hour)
	c.MaxLocks = cmp.Or(c.MaxLocks, 1_000_000)
	c.MaxWaiters = cmp.Or(c.MaxWaiters, 100_000)
	c.HeartbeatTimeout = cmp.Or(c.HeartbeatTimeout, 500*time.Millisecond)
	c.Restore = new(*cmp.Or(c.Restore, &Backup{}))
	c.Logger = cmp.Or(c.Logger, slog.New(slog.DiscardHandler))
	if c.OnCluster == nil {
		c.OnCluster = func(string) error { return nil }
	}
	if c.Dial == nil {
		c.Dial = func(ctx context.Context, addr string) (net.Conn, error) {
			return new(net.Dialer).DialContext(ctx, "tcp", addr)
		}
	}
}

func (c *Config) standalone() bool {
	return formation.Settings{Self: endpoint{Addr: c.Advertise}, Peers: c.Peers, AwaitAdd: c.AwaitAdd}.Standalone()
}

func (c *Config) limits() state.Limits {
	return state.Limits{TTL: c.MaxTTL, Locks: c.MaxLocks, Waiters: c.MaxWaiters}
}

func (c *Config) timing() engine.Timing { return engine.Timing{Heartbeat: c.HeartbeatTimeout} }

// retryPause separates attempts to reach the leader.
func (c *Config) retryPause() time.Duration { return c.HeartbeatTimeout / 20 }

// pollInterval separates attempts to reach a node that is down.
func (c *Config) pollInterval() time.Duration { return c.timing().PollInterval() }

// probeTimeout bounds a connection attempt or a status request.
func (c *Config) probeTimeout() time.Duration { return c.timing().ProbeTimeout() }

// stallTimeout is the time after which a connection or a commit counts as stuck.
func (c *Config) stallTimeout() time.Duration { return c.timing().StallTimeout() }

// electionWait bounds how long a call waits for a leader.
func (c *Config) electionWait() time.Duration { return 6 * c.HeartbeatTimeout }

// controlTimeout bounds a membership change or a leadership transfer.
func (c *Config) controlTimeout() time.Duration { return 20 * c.HeartbeatTimeout }
