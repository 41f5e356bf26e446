package consullock

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"

	"github.com/hashicorp/consul/api"
)

// Consul invalidates a session as soon as its node leaves the catalog, whatever
// its TTL. An agent's node does that when the agent shuts down or is reaped, which
// is also when the holder cannot be notified. Sessions therefore belong to a node
// that has no agent and no health check: Consul never removes such a node.
const (
	sessionNode        = "dlm-locks"
	sessionNodeAddress = sessionNode + ".invalid"
	// sessionNodeRules are the ACL rules to register and use the node.
	sessionNodeRules = `node "` + sessionNode + `" { policy = "write" } and session "` + sessionNode + `" { policy = "write" }`
)

// missingNode is in Consul's response to a session on an unregistered node.
const missingNode = "Missing node registration"

// reportsMissingNode recognizes that response without consuming it. Its status is
// 500, though the server is healthy.
func reportsMissingNode(resp *http.Response) bool {
	body := bufio.NewReader(resp.Body)
	resp.Body = struct {
		io.Reader
		io.Closer
	}{body, resp.Body}
	start, _ := body.Peek(body.Size()) // a shorter body is returned whole
	return strings.Contains(string(start), missingNode)
}

// createOnNode creates s in Consul, on sessionNode if the token permits that.
// Otherwise it uses the agent's node; see session_orphan.go.
func (b *Backend) createOnNode(ctx context.Context, s *sessionInfo) error {
	s.Data.lockDelay = b.opts.LockDelay
	err := b.requestSession(ctx, s)
	if err != nil && strings.Contains(err.Error(), missingNode) {
		if err = b.registerNode(ctx); err == nil {
			err = b.requestSession(ctx, s)
		}
	}
	if !is(err, ProblemPermission) {
		return err
	}
	s.Data.onAgentNode, s.Data.lockDelay = true, max(b.opts.LockDelay, min(s.TTL, maxLockDelay))
	if !b.usedAgentNode.Swap(true) {
		b.tasks.Go(b.reapGuards)
	}
	return b.requestSession(ctx, s)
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
	err := b.call(ctx, b.slots, func() error {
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
	resp, err := b.txn(ctx, api.TxnOps{{Node: &api.NodeTxnOp{Verb: api.NodeSet, Node: node}}})
	if err == nil && len(resp.Errors) > 0 {
		return fmt.Errorf("consullock: registering node %s: %s", sessionNode, resp.Errors[0].What)
	}
	return err
}
