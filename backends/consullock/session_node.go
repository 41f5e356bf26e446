package consullock

import (
	"context"
	"fmt"
	"log/slog"
	"strings"

	"github.com/hashicorp/consul/api"

	"github.com/go-dlm/dlm/internal/backend/task"
)

// Consul invalidates a session as soon as its node leaves the catalog, whatever
// its TTL. An agent's node does that when the agent shuts down or is reaped, which
// is also when the holder cannot be notified. Sessions therefore belong to a node
// that has no agent and no health check: Consul never removes such a node.
const (
	sessionNode        = "dlm-locks"
	sessionNodeAddress = sessionNode + ".invalid"
)

// missingNode is in Consul's response to a session on an unregistered node. Its
// status is 500, though the server is healthy.
const missingNode = "Missing node registration"

// agentNodeRisk describes a backend whose sessions belong to the agent's node.
const agentNodeRisk = "the ACL token cannot use node " + sessionNode + ", so locks are lost when the agent leaves or is reaped, " +
	"or after 60s without Consul, and can then get a second holder"

// createOnNode creates s in Consul, on sessionNode if the token permits that.
// Otherwise it uses the agent's node; see session_orphan.go.
func (b *Backend) createOnNode(ctx context.Context, s *sessionInfo) error {
	if err := b.createOnSessionNode(ctx, s); !is(err, ProblemPermission) {
		return err
	}
	s.Data.onAgentNode, s.Data.lockDelay = true, max(b.opts.LockDelay, min(s.TTL, maxLockDelay))
	s.Data.deadline = &deadlineKey{turn: make(chan struct{}, 1)}
	err := b.requestSession(ctx, s)
	if err == nil && !b.usedAgentNode.Swap(true) {
		b.tasks.Go(b.reapGuards)
	}
	return err
}

func (b *Backend) createOnSessionNode(ctx context.Context, s *sessionInfo) error {
	s.Data.lockDelay = b.opts.LockDelay
	err := b.requestSession(ctx, s)
	if err != nil && strings.Contains(err.Error(), missingNode) {
		if err = b.registerNode(ctx); err == nil {
			err = b.requestSession(ctx, s)
		}
	}
	return err
}

// leaveAgentNode retires a session on the agent's node once the token can use
// sessionNode. Its tickets move when they are next granted or renewed.
func (b *Backend) leaveAgentNode(s *session) {
	for task.Sleep(s.Context(), s.Data.lockDelay) == nil {
		if b.canUseSessionNode(s.Context()) {
			b.mu.Lock()
			defer b.mu.Unlock()
			s.Data.retired = true
			b.sessions.Retire(s)
			return
		}
	}
}

func (b *Backend) canUseSessionNode(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, backgroundTimeout)
	defer cancel()
	probe := sessionInfo{TTL: b.opts.MinSessionTTL}
	if b.createOnSessionNode(ctx, &probe) != nil {
		return false
	}
	b.destroySession(ctx, probe.ID)
	return true
}

// warnOfAgentNode logs the risk of a session on the agent's node, once for a backend.
func (b *Backend) warnOfAgentNode(s *session) {
	if s.Data.onAgentNode && !b.warned.Swap(true) {
		slog.Warn("consullock: "+agentNodeRisk, "fix", policyFix(b.opts.Prefix))
	}
}

// sessionRequest replaces api.SessionEntry, for which the client omits a zero
// lock-delay. The server would then use 15s.
type sessionRequest struct {
	Name, TTL, Behavior, LockDelay string
	Node                           string `json:",omitempty"`
	NodeChecks                     []string
}

// requestSession sends one request to create s, and sets its ID.
func (b *Backend) requestSession(ctx context.Context, s *sessionInfo) error {
	in := sessionRequest{
		Name: "dlm", TTL: s.TTL.String(), Behavior: api.SessionBehaviorDelete,
		LockDelay: s.Data.lockDelay.String(), Node: sessionNode, NodeChecks: []string{},
	}
	if s.Data.onAgentNode {
		in.Node, in.Behavior = "", api.SessionBehaviorRelease
	}
	var out struct{ ID string }
	err := b.call(ctx, b.urgentSlots, func(ctx context.Context) error {
		_, err := b.client.Raw().Write("/v1/session/create", in, &out, writeOptions(ctx))
		return err
	})
	if err == nil && out.ID == "" {
		return problem(ProblemNotConsul, nil, "the server created a session without an ID")
	}
	s.ID = out.ID
	return err
}

// registerNode adds sessionNode to the catalog. It is idempotent. It uses a
// transaction because /v1/catalog/register ignores the client's datacenter.
func (b *Backend) registerNode(ctx context.Context) error {
	node := api.Node{
		Node: sessionNode, Address: sessionNodeAddress,
		Meta: map[string]string{"description": "Owns the sessions of dlm. Deregistering it releases all locks."},
	}
	resp, err := b.txn(ctx, b.slots, api.TxnOps{{Node: &api.NodeTxnOp{Verb: api.NodeSet, Node: node}}})
	if err == nil && len(resp.Errors) > 0 {
		return fmt.Errorf("consullock: registering node %s: %s", sessionNode, resp.Errors[0].What)
	}
	return err
}
