package servers

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"os"
	"path/filepath"
	"strconv"
	"strings"
)

// ConsulConfig says what kind of Consul servers to start. The zero value has no
// ACLs, speaks HTTP, and grants sessions from one second.
type ConsulConfig struct {
	// ACL has the servers refuse whoever has no token. [ConsulToken] may do
	// everything.
	ACL bool
	// TLS has the servers speak HTTPS and not HTTP.
	TLS bool
	// DefaultSessions has the servers refuse sessions below 10s, as they do by
	// default outside of tests.
	DefaultSessions bool
	// DefaultElections keeps Consul's default Raft timing. A leader then survives a
	// stall of 2.5s instead of 0.5s, but an election takes 5 to 10s.
	DefaultElections bool
	// Sync keeps the data on disk, for benchmarks. Otherwise it is kept in a memory
	// file system if there is one, because Consul cannot turn fsync off.
	Sync bool
	// HCL is further configuration, such as `limits { http_max_conns_per_client = 10 }`.
	HCL string
	// Program replaces the default build of consulnode; see [BuildServer].
	Program string
}

// ConsulToken is the management token of servers with ACLs.
const ConsulToken = "4c1c53ab-6d9b-4b63-bbd1-29b3e1a1f0c4"

// StartConsul starts one server. It returns when the server serves requests. A
// nil cfg is the zero value.
func StartConsul(tb TB, cfg *ConsulConfig) *Consul {
	tb.Helper()
	return StartConsulCluster(tb, 1, cfg)[0]
}

// StartConsulCluster starts n servers of one datacenter. It returns when all of
// them serve requests. A nil cfg is the zero value.
func StartConsulCluster(tb TB, n int, cfg *ConsulConfig) []*Consul {
	tb.Helper()
	return startConsul(tb, n, cfg, nil)
}

// StartConsulAgent starts a client agent that joins a cluster. cfg must be the
// cluster's.
func StartConsulAgent(tb TB, cluster []*Consul, cfg *ConsulConfig) *Consul {
	tb.Helper()
	return startConsul(tb, 1, cfg, cluster)[0]
}

// Consul is one server or client agent. It keeps its ports and directory across
// restarts. Its methods are safe for concurrent use, but those that fail the test
// are for the test's goroutine.
type Consul struct {
	member
	token   string
	dataDir string
}

// Indexes into extraPorts.
const (
	consulRPCPort = iota
	consulGossipPort
)

// startConsul starts client agents of a cluster, or servers if cluster is nil.
func startConsul(tb TB, n int, cfg *ConsulConfig, cluster []*Consul) []*Consul {
	tb.Helper()
	if cfg == nil {
		cfg = &ConsulConfig{}
	}
	bin, err := builtProgram("consulnode")
	if err != nil {
		Missing(tb, fmt.Sprintf("consulnode cannot be built: %v", err))
	}
	var memory string
	if !cfg.Sync {
		memory = tempMemoryDir(tb)
	}
	spec := memberSpec{what: "Consul", bin: cmp.Or(cfg.Program, bin), count: n, extraPorts: 2, tls: cfg.TLS}
	return startMembers(tb, spec, func(i int, all []*Consul) {
		c := all[i]
		if cfg.ACL {
			c.token = ConsulToken
		}
		c.dataDir = filepath.Join(memory, c.dir, "data")
		c.ready = c.healthy
		c.argv = func() []string {
			if cluster != nil {
				return c.args(cfg, cluster)
			}
			return append(c.args(cfg, all), "-server", "-bootstrap-expect="+strconv.Itoa(n))
		}
	})
}

func (c *Consul) args(cfg *ConsulConfig, join []*Consul) []string {
	portFlag := "-http-port="
	if cfg.TLS {
		portFlag = "-https-port="
	}
	args := []string{
		"-node=" + c.Node(),
		"-bind=127.0.0.1", "-client=127.0.0.1",
		"-data-dir=" + c.dataDir,
		portFlag + strconv.Itoa(c.port),
		"-server-port=" + strconv.Itoa(c.extraPorts[consulRPCPort]),
		"-serf-lan-port=" + strconv.Itoa(c.extraPorts[consulGossipPort]),
		"-serf-wan-port=-1", "-dns-port=-1", "-grpc-port=-1", "-grpc-tls-port=-1",
		"-log-level=warn", "-retry-interval=1s",
		"-hcl=" + c.hcl(cfg),
	}
	for _, other := range join {
		if other != c {
			args = append(args, "-retry-join="+address(other.extraPorts[consulGossipPort]))
		}
	}
	return args
}

// hcl returns the settings that differ from Consul's defaults. Autopilot, gossip
// and leave_on_terminate decide when a node and its sessions are removed, so they
// must keep theirs.
func (c *Consul) hcl(cfg *ConsulConfig) string {
	// Unused features are off.
	hcl := `connect{enabled=false} peering{enabled=false} disable_update_check=true `
	if !cfg.DefaultElections {
		hcl += `performance{raft_multiplier=1} ` // the timing meant for production
	}
	if !strings.Contains(cfg.HCL, "http_max_conns_per_client") {
		// Tests simulate many hosts from one address.
		hcl += `limits{http_max_conns_per_client=10000} `
	}
	if !cfg.DefaultSessions {
		hcl += `session_ttl_min="1s" `
	}
	if cfg.ACL {
		hcl += fmt.Sprintf(`acl{enabled=true default_policy="deny" tokens{initial_management=%q agent=%q}} `, c.token, c.token)
	}
	if cfg.TLS {
		hcl += fmt.Sprintf(`tls{https{cert_file=%q key_file=%q}} ports{http=-1} `, filepath.Join(c.dir, certFile), filepath.Join(c.dir, keyFile))
	}
	return hcl + cfg.HCL
}

// Node returns the agent's name in the catalog.
func (c *Consul) Node() string { return "n" + strconv.Itoa(c.port) }

// Token returns the token that clients need, "" if they need none.
func (c *Consul) Token() string { return c.token }

// Terminate sends SIGTERM and does not wait. A client agent then leaves the cluster.
func (c *Consul) Terminate() {
	c.tb.Helper()
	if err := c.BeginShutdown(); err != nil {
		c.tb.Fatalf("servers: terminating Consul on %s: %v", c.Addr(), err)
	}
}

// RestartEmpty kills the server and starts it without its data.
func (c *Consul) RestartEmpty() {
	c.tb.Helper()
	c.Kill()
	if err := os.RemoveAll(c.dataDir); err != nil {
		c.tb.Fatalf("servers: %v", err)
	}
	c.Restart()
}

// healthy makes and ends a session, for which the servers need a leader that
// knows this one.
func (c *Consul) healthy(ctx context.Context) error {
	ctx, cancel := context.WithTimeout(ctx, askPatience)
	defer cancel()
	body, err := c.ask(ctx, http.MethodPut, "/v1/session/create", `{"Name":"ready","NodeChecks":[],"TTL":"10s"}`)
	if err != nil {
		return err
	}
	var made struct{ ID string }
	if err := json.Unmarshal(body, &made); err != nil {
		return err
	}
	_, err = c.ask(ctx, http.MethodPut, "/v1/session/destroy/"+made.ID, "")
	return err
}

// Ask sends a request to the server, such as "PUT", "/v1/kv/key" and a value, and
// returns the answer. It fails the test if that is not one of success.
func (c *Consul) Ask(method, path, body string) string {
	c.tb.Helper()
	ctx, cancel := context.WithTimeout(context.Background(), 5*askPatience)
	defer cancel()
	answer, err := c.ask(ctx, method, path, body)
	if err != nil {
		c.tb.Fatalf("servers: Consul on %s: %s %s: %v", c.Addr(), method, path, err)
	}
	return string(answer)
}

func (c *Consul) ask(ctx context.Context, method, path, body string) ([]byte, error) {
	return c.request(ctx, method, path, http.Header{"X-Consul-Token": {c.token}}, strings.NewReader(body))
}

// ConsulLeader waits until one of some servers leads, and returns it. Dead and
// paused ones are not asked.
func ConsulLeader(tb TB, list []*Consul) *Consul {
	tb.Helper()
	var leader *Consul
	err := poll(changePatience, func(ctx context.Context) error {
		for _, c := range list {
			if !c.running() || c.healthy(ctx) != nil {
				continue
			}
			body, err := c.ask(ctx, http.MethodGet, "/v1/status/leader", "")
			if err != nil {
				continue
			}
			var at string
			if err := json.Unmarshal(body, &at); err != nil {
				return err
			}
			for _, other := range list {
				if at == address(other.extraPorts[consulRPCPort]) && other.running() {
					leader = other
					return nil
				}
			}
		}
		return errors.New("none of them leads")
	})
	if err != nil {
		tb.Fatalf("servers: Consul: %v", err)
	}
	return leader
}

// ConsulAddrs returns the addresses of servers.
func ConsulAddrs(list []*Consul) []string {
	return memberAddrs(list)
}
