package consullock

import (
	"context"
	"fmt"
	"time"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/doctor"
	"github.com/go-dlm/dlm/internal/backend/task"
)

const (
	oldestVersion = "1.10"
	// checkTimeout bounds each group of checks.
	checkTimeout = 5 * time.Second
)

// agentInfo is an agent's description of itself.
type agentInfo struct {
	Datacenter, NodeName, Version string
	Server                        bool
}

func (b *Backend) describeAgent(ctx context.Context) (agentInfo, error) {
	var self struct{ Config agentInfo }
	err := b.call(ctx, b.slots, func(ctx context.Context) error {
		_, err := b.client.Raw().Query("/v1/agent/self", &self, new(api.QueryOptions).WithContext(ctx))
		return err
	})
	if err == nil && self.Config.Version == "" {
		err = problem(ProblemNotConsul, nil, "the response has no version")
	}
	return self.Config, err
}

// identifyAgent verifies once that the agent is a supported Consul.
func (b *Backend) identifyAgent(ctx context.Context) error {
	if b.identified.Load() {
		return nil
	}
	switch info, err := b.describeAgent(ctx); {
	case is(err, ProblemPermission): // the version check is optional
	case err != nil:
		return err
	case doctor.Older(info.Version, oldestVersion):
		return problem(ProblemTooOld, nil, "Consul %s, must be %s or later", info.Version, oldestVersion)
	}
	b.identified.Store(true)
	return nil
}

// Check implements [driver.Checker]. It creates a session with one key and
// destroys it. Like the first lock, that registers the node dlm-locks if it is missing.
func (b *Backend) Check(ctx context.Context) ([]driver.Finding, error) {
	if err := b.ready(ctx); err != nil {
		return nil, err
	}
	var r doctor.Report
	if b.checkAgent(ctx, &r) {
		b.checkServers(ctx, &r)
		b.checkKeyNames(ctx, &r)
		b.checkSession(ctx, &r)
	}
	if err := ctx.Err(); err != nil {
		return nil, fmt.Errorf("consullock: %w", err)
	}
	return r.Findings, nil
}

// checkAgent reports whether further checks can run.
func (b *Backend) checkAgent(ctx context.Context, r *doctor.Report) bool {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	info, err := b.describeAgent(ctx)
	switch {
	case is(err, ProblemPermission):
		r.Addf("agent", driver.SeverityOK, "", "the agent is reachable")
		r.Addf("version", driver.SeverityUnknown, `add agent_prefix "" { policy = "read" } to the token's policy`,
			"the token cannot read the agent's version")
		return true
	case err != nil:
		r.Addf("agent", driver.SeverityCritical, b.fixFor(err), "%v", err)
		return false
	}
	role := "a client agent"
	if info.Server {
		role = "a server"
	}
	r.Addf("agent", driver.SeverityOK, "", "connected to %s, %s in datacenter %s", info.NodeName, role, info.Datacenter)
	if doctor.Older(info.Version, oldestVersion) {
		r.Addf("version", driver.SeverityCritical, "upgrade to "+oldestVersion+" or later", "runs Consul %s", info.Version)
		return false
	}
	r.Addf("version", driver.SeverityOK, "", "runs Consul %s", info.Version)
	return true
}

func (b *Backend) fixFor(err error) string {
	switch {
	case is(err, ProblemToken):
		return "use a valid ACL token for this datacenter"
	case is(err, ProblemPermission):
		return policyFix(b.opts.Prefix)
	case is(err, ProblemSession):
		return fmt.Sprintf("set session_ttl_min of the servers to %v or less, or MinSessionTTL (min_session in a URL) to what they allow",
			b.opts.MinSessionTTL)
	case is(err, ProblemTLS):
		return "use consuls:// for an HTTPS port and consul:// for an HTTP port, and trust the agent's CA"
	case is(err, ProblemNotConsul):
		return "use the agent's HTTP or HTTPS port, 8500 or 8501 by default"
	case is(err, ProblemKeyName):
		return keyNameFix
	case is(err, ProblemClusters):
		return "list the agents of one cluster, and name the datacenter if they are in several"
	case is(err, ProblemDatacenter):
		return "correct the datacenter, or omit it to use the agent's"
	}
	return "check that the agent is running and reachable from this host"
}

func (b *Backend) checkServers(ctx context.Context, r *doctor.Report) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	var leader string
	var peers []string
	err := b.call(ctx, b.slots, func(ctx context.Context) (err error) {
		q := new(api.QueryOptions).WithContext(ctx)
		if leader, err = b.client.Status().LeaderWithQueryOptions(q); err == nil {
			peers, err = b.client.Status().PeersWithQueryOptions(q)
		}
		return err
	})
	switch {
	case err != nil:
		r.Addf("leader", driver.SeverityCritical, b.fixFor(err), "%v", err)
		return
	case leader == "":
		r.Addf("leader", driver.SeverityCritical, "start a majority of the servers", "the servers have no leader")
		return
	}
	r.Addf("leader", driver.SeverityOK, "", "the leader is %s", leader)
	switch n := len(peers); {
	case n == 1:
		r.Addf("servers", driver.SeverityWarning, "run three or five servers", "there is one server; locks are unavailable while it is down")
	case n%2 == 0:
		r.Addf("servers", driver.SeverityWarning, "run an odd number of servers",
			"there are %d servers, which survive no more failures than %d", n, n-1)
	default:
		r.Addf("servers", driver.SeverityOK, "", "there are %d servers", n)
	}
}

// checkKeyNames goes by behaviour, because Enterprise releases have other numbers.
// The other checks report any other failure.
func (b *Backend) checkKeyNames(ctx context.Context, r *doctor.Report) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	if _, err := b.read(ctx, b.base("dlm:doctor")); is(err, ProblemKeyName) {
		r.Addf("key names", driver.SeverityCritical, keyNameFix, "%s, so such a lock fails when it is contended or inspected", keyNameCause)
	}
}

func (b *Backend) checkSession(ctx context.Context, r *doctor.Report) {
	s, err := b.probeSession(ctx)
	switch {
	case is(err, ProblemSession):
		r.Addf("session", driver.SeverityCritical, b.fixFor(err), "%v", err)
		return
	case err != nil:
		r.Addf("rights", driver.SeverityCritical, b.fixFor(err), "%v", err)
		return
	}
	r.Addf("rights", driver.SeverityOK, "", "the token can write keys and create sessions")
	r.Addf("session", driver.SeverityOK, "",
		"the minimum session TTL is %v; a dead process keeps its locks for up to twice its session TTL", b.opts.MinSessionTTL)
	if s.onAgentNode {
		r.Addf("node", driver.SeverityCritical, policyFix(b.opts.Prefix), agentNodeRisk)
	} else {
		r.Addf("node", driver.SeverityOK, "", "sessions belong to node %s and survive the loss of an agent", sessionNode)
	}
	if s.lockDelay > 0 {
		r.Addf("lock-delay", driver.SeverityOK, "", "an exclusive lock stays blocked for at least %v after its holder's session ends", s.lockDelay)
	} else {
		r.Addf("lock-delay", driver.SeverityOK, "", "a lock can be acquired as soon as its holder's session ends")
	}
}

// probeSession tries the operations that locks need, and leaves nothing behind.
func (b *Backend) probeSession(ctx context.Context) (sessionData, error) {
	ctx, cancel := context.WithTimeout(ctx, checkTimeout)
	defer cancel()
	s, err := b.createSession(ctx, b.opts.MinSessionTTL)
	if err == nil {
		err = b.call(ctx, b.slots, func(ctx context.Context) error {
			kvs, meta, err := b.client.KV().List(s.GuardKey, consistent(ctx))
			if err = fromConsul(meta, err); err == nil && len(kvs) == 0 {
				return b.hiddenKeys()
			}
			return err
		})
	}
	if s.ID != "" {
		cleanup, stop := task.CleanupContext(ctx, closeTimeout)
		defer stop()
		b.destroySession(cleanup, s.ID)
	}
	return s.Data, err
}
