package consullock

import (
	"context"
	"fmt"
	"strconv"
	"strings"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/driver"
)

// oldest is the oldest version of Consul that will do.
const oldest = "1.10"

// The names of what Check looks at.
const (
	checkAgent   = "agent"
	checkVersion = "version"
	checkLeader  = "leader"
	checkServers = "servers"
	checkNode    = "node"
	checkRights  = "rights"
	checkSession = "session"
	checkDelay   = "lock-delay"
)

// older compares two versions, such as 1.9 and 1.14.11.
func older(a, b string) bool {
	a, _, _ = strings.Cut(a, "-")
	x, y := strings.Split(a, "."), strings.Split(b, ".")
	for i := range y {
		if i >= len(x) {
			return true
		}
		m, _ := strconv.Atoi(x[i])
		n, _ := strconv.Atoi(y[i])
		if m != n {
			return m < n
		}
	}
	return false
}

// checkPatience bounds each question.
const checkPatience = 5 * time.Second

// Check implements [driver.Checker]. It creates a session with one key and
// destroys it. Like the first lock, that registers the node dlm-locks if it is missing.
func (b *Backend) Check(ctx context.Context) ([]driver.Finding, error) {
	if err := b.enter(ctx); err != nil {
		return nil, err
	}
	c := &checkup{b: b, ctx: ctx}
	if c.agent() {
		c.leader()
		c.rights()
	}
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("consullock: %w", err)
	}
	return c.found, nil
}

type checkup struct {
	b     *Backend
	ctx   context.Context
	found []driver.Finding
}

func (c *checkup) add(check string, s driver.Severity, detail, fix string) {
	c.found = append(c.found, driver.Finding{Check: check, Severity: s, Detail: detail, Fix: fix})
}

func (c *checkup) brief() (context.Context, context.CancelFunc) {
	return context.WithTimeout(c.ctx, checkPatience)
}

// agent looks at who answers, and says whether it is worth asking more.
func (c *checkup) agent() bool {
	ctx, cancel := c.brief()
	defer cancel()
	info, err := c.b.self(ctx)
	switch {
	case is(err, ProblemPermission):
		c.add(checkAgent, driver.SeverityOK, "the agent is reachable", "")
		c.add(checkVersion, driver.SeverityUnknown, "the token cannot read the agent's version",
			`add agent_prefix "" { policy = "read" } to the token's policy`)
		return true
	case err != nil:
		c.add(checkAgent, driver.SeverityCritical, err.Error(), fixOf(err))
		return false
	}
	role := "a client agent"
	if info.server {
		role = "a server"
	}
	c.add(checkAgent, driver.SeverityOK, fmt.Sprintf("connected to %s, %s in datacenter %s", info.node, role, info.datacenter), "")
	if older(info.version, oldest) {
		c.add(checkVersion, driver.SeverityCritical, "runs Consul "+info.version, "upgrade to "+oldest+" or later")
		return false
	}
	c.add(checkVersion, driver.SeverityOK, "runs Consul "+info.version, "")
	return true
}

// fixOf says what may be done about an error.
func fixOf(err error) string {
	switch {
	case is(err, ProblemToken):
		return "use a valid ACL token for this datacenter"
	case is(err, ProblemTLS):
		return "use consuls:// for an HTTPS port and consul:// for an HTTP port, and trust the agent's CA"
	case is(err, ProblemNotConsul):
		return "use the agent's HTTP or HTTPS port, 8500 or 8501 by default"
	case is(err, ProblemDatacenter):
		return "correct the datacenter, or omit it to use the agent's"
	}
	return "check that the agent is running and reachable from this host"
}

// leader looks at the servers.
func (c *checkup) leader() {
	ctx, cancel := c.brief()
	defer cancel()
	var leader string
	var peers []string
	err := c.b.call(ctx, func(ctx context.Context) (err error) {
		if leader, err = c.b.client.Status().LeaderWithQueryOptions((&api.QueryOptions{}).WithContext(ctx)); err == nil {
			peers, err = c.b.client.Status().PeersWithQueryOptions((&api.QueryOptions{}).WithContext(ctx))
		}
		return err
	})
	switch {
	case err != nil:
		c.add(checkLeader, driver.SeverityCritical, err.Error(), fixOf(err))
		return
	case leader == "":
		c.add(checkLeader, driver.SeverityCritical, "the servers have no leader", "start a majority of the servers")
		return
	}
	c.add(checkLeader, driver.SeverityOK, "the leader is "+leader, "")
	switch n := len(peers); {
	case n == 1:
		c.add(checkServers, driver.SeverityWarning, "there is one server; locks are unavailable while it is down",
			"run three or five servers")
	case n%2 == 0:
		c.add(checkServers, driver.SeverityWarning, fmt.Sprintf("there are %d servers, which survive no more failures than %d", n, n-1),
			"run an odd number of servers")
	default:
		c.add(checkServers, driver.SeverityOK, fmt.Sprintf("there are %d servers", n), "")
	}
}

// node reports whether sessions outlive the agent that created them.
func (c *checkup) node(s *session) {
	if s.node == sessionNode {
		c.add(checkNode, driver.SeverityOK, "sessions belong to node "+sessionNode+" and survive the loss of an agent", "")
		return
	}
	c.add(checkNode, driver.SeverityWarning,
		"the token cannot use node "+sessionNode+", so locks are lost when this agent leaves or is reaped; "+
			"shared locks, permits and locks with a TTL above 60s can then be granted before their holder's deadline",
		"add "+sessionNodeRules+" to the token's policy, then restart the clients")
}

// rights tries what locks need, without leaving anything.
func (c *checkup) rights() {
	ctx, cancel := c.brief()
	defer cancel()
	b := c.b
	s, err := b.newSession(ctx, b.opts.MinSessionTTL)
	if err != nil {
		check, fix := checkRights, fixOf(err)
		switch {
		case is(err, ProblemPermission):
			fix = "give the token a policy with " + rules(b.opts.Prefix)
		case is(err, ProblemSession):
			check = checkSession
			fix = fmt.Sprintf("set session_ttl_min of the servers to %v or less, or MinSessionTTL (min_session in a URL) to what they allow",
				b.opts.MinSessionTTL)
		}
		c.add(check, driver.SeverityCritical, err.Error(), fix)
		return
	}
	s.cancel()
	defer b.destroy(s.id)
	var list api.KVPairs
	err = b.call(ctx, func(ctx context.Context) (err error) {
		list, _, err = b.client.KV().List(s.name, consistent(ctx))
		return err
	})
	switch {
	case err == nil && len(list) == 0:
		err = problem(ProblemPermission, nil, "the token cannot list the keys it writes; it needs %s", rules(b.opts.Prefix))
		fallthrough
	case err != nil:
		c.add(checkRights, driver.SeverityCritical, err.Error(), "give the token a policy with "+rules(b.opts.Prefix))
		return
	}
	c.add(checkRights, driver.SeverityOK, "the token has the required permissions", "")
	c.add(checkSession, driver.SeverityOK, fmt.Sprintf(
		"the minimum session TTL is %v; a dead process keeps its locks for up to twice its session TTL",
		b.opts.MinSessionTTL), "")
	c.node(s)
	c.delay(s.lockDelay)
}

func (c *checkup) delay(d time.Duration) {
	detail := "a lock can be acquired as soon as its holder's session ends"
	if d > 0 {
		detail = fmt.Sprintf("an exclusive lock stays blocked for at least %v after its holder's session ends", d)
	}
	c.add(checkDelay, driver.SeverityOK, detail, "")
}
