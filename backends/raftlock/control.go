package raftlock

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"net"
	"strings"
	"sync"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/formation"
	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
	"github.com/go-dlm/dlm/backends/raftlock/internal/peer"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
)

// action is the kind of a control request. All but actionProbe need the leader.
type action string

const (
	actionProbe    action = "probe"
	actionAdd      action = "add"
	actionPromote  action = "promote"
	actionRemove   action = "remove"
	actionTransfer action = "transfer"
)

type controlRequest struct {
	Action action `json:"action"`
	Member string `json:"member,omitempty"` // a peer address for actionAdd
	// Sender describes a probing node that has found another cluster.
	Sender *nodeInfo `json:"sender,omitempty"`
}

type controlResponse struct {
	Node      nodeInfo          `json:"node"` // the probed or added node
	NotLeader bool              `json:"not_leader,omitempty"`
	NameTaken bool              `json:"name_taken,omitempty"`
	Err       *link.RemoteError `json:"error,omitempty"`
}

// nodeInfo is what a node reports about itself.
type nodeInfo struct {
	formation.Report
	Applied uint64 `json:"applied"`

	// Older releases omit the rest. EntryVersion is the latest that the node applies.
	EntryVersion uint8 `json:"entry_version"`

	WriteLatency time.Duration `json:"write_latency,omitempty"`
	Writing      bool          `json:"writing,omitempty"`    // so the latency may turn out higher
	ReadLinks    bool          `json:"read_links,omitempty"` // it serves peer.Reads

	// HasFindings says that the node knows actionFindings, which returns Findings.
	HasFindings bool             `json:"has_findings,omitempty"`
	Findings    []driver.Finding `json:"findings,omitempty"`
}

func (n *Node) info() nodeInfo {
	report := consult(n, formation.Moment.Report)
	// Peers get the addresses that this node dials, which may be newer than the stored ones.
	report.Leader = n.book.locate(report.Leader)
	for i, m := range report.Members {
		report.Members[i] = n.book.locate(m)
	}
	health := n.raft.Health()
	return nodeInfo{
		Report:       report,
		Applied:      n.fsm.stats().Index,
		EntryVersion: state.EntryVersion,
		WriteLatency: health.WriteLatency,
		Writing:      health.Writing,
		ReadLinks:    true,
		HasFindings:  true,
	}
}

// dialError marks a control request that was never sent.
type dialError struct{ error }

func (e dialError) Unwrap() error { return e.error }

// control sends one request on a connection of its own.
func (n *Node) control(ctx context.Context, to endpoint, req controlRequest) (nodeInfo, error) {
	ctx, cancel := context.WithTimeout(ctx, n.cfg.controlTimeout())
	defer cancel()
	conn, err := n.dial(ctx, to, peer.Control)
	if err != nil {
		return nodeInfo{}, dialError{err}
	}
	defer conn.Close()
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	var resp controlResponse
	if err = peer.Send(conn, req); err == nil {
		resp, err = peer.Receive[controlResponse](conn)
	}
	switch {
	case err != nil:
		err = &driver.UnreachableError{Err: fmt.Errorf("raftlock: no response from peer %s: %w", to.Addr, cmp.Or(ctx.Err(), err))}
	case resp.NotLeader:
		err = errNotLeader
	case resp.NameTaken && resp.Err != nil:
		err = fmt.Errorf("%w%s", errNameTaken, strings.TrimPrefix(resp.Err.Text, errNameTaken.Error()))
	case resp.Err != nil:
		err = resp.Err
	}
	return resp.Node, err
}

// controlLeader sends a request to the leader, and waits for one if necessary.
func (n *Node) controlLeader(ctx context.Context, req controlRequest) (nodeInfo, error) {
	if !isLabel(req.Member) {
		return nodeInfo{}, fmt.Errorf("%w: a member is named by its ID, name or peer address", driver.ErrInvalid)
	}
	deadline := time.Now().Add(n.cfg.electionWait())
	for n.interrupted(ctx) == nil && time.Now().Before(deadline) {
		if leader, ok := n.leader(); ok {
			info, err := n.control(ctx, leader, req)
			if _, unsent := errors.AsType[dialError](err); !unsent && !errors.Is(err, errNotLeader) {
				return info, err
			}
		}
		sleep(ctx, n.cfg.retryPause())
	}
	return nodeInfo{}, n.unavailable(ctx)
}

func (n *Node) probe(ctx context.Context, node endpoint) (nodeInfo, error) {
	return n.ask(ctx, node, controlRequest{Action: actionProbe})
}

// ask sends a probe request.
func (n *Node) ask(ctx context.Context, node endpoint, req controlRequest) (nodeInfo, error) {
	if node == n.self {
		return n.info(), nil
	}
	ctx, cancel := context.WithTimeout(ctx, n.cfg.probeTimeout())
	defer cancel()
	return n.control(ctx, node, req)
}

// probed is a node and its response to a probe.
type probed struct {
	member
	info nodeInfo
	err  error
}

func (n *Node) probeAll(ctx context.Context, nodes []member) []probed {
	return n.askAll(ctx, nodes, controlRequest{Action: actionProbe})
}

func (n *Node) askAll(ctx context.Context, nodes []member, req controlRequest) []probed {
	results := make([]probed, len(nodes))
	var probes sync.WaitGroup
	for i, m := range nodes {
		probes.Go(func() {
			info, err := n.ask(ctx, m.Endpoint, req)
			results[i] = probed{m, info, err}
		})
	}
	probes.Wait()
	return results
}

func (n *Node) serveControl(conn net.Conn) {
	ctx, cancel := context.WithTimeout(n.ctx, n.cfg.controlTimeout())
	defer cancel()
	context.AfterFunc(ctx, func() { conn.Close() })
	req, err := peer.Receive[controlRequest](conn)
	if err != nil {
		return
	}
	var resp controlResponse
	resp.Node, err = n.execute(ctx, req)
	if errors.Is(err, errNotLeader) || errors.Is(err, raft.ErrNotLeader) || errors.Is(err, raft.ErrLeadershipTransferInProgress) {
		resp.NotLeader = true
	} else if err != nil {
		resp.Err, resp.NameTaken = link.NewRemoteError(err), errors.Is(err, errNameTaken)
	}
	_ = peer.Send(conn, resp) // the caller reports a missing response
}

func (n *Node) awaitControlTurn(ctx context.Context) (release func(), err error) {
	select {
	case n.controlTurn <- struct{}{}:
		return func() { <-n.controlTurn }, nil
	case <-ctx.Done():
		return nil, ctx.Err()
	}
}

func (n *Node) execute(ctx context.Context, req controlRequest) (nodeInfo, error) {
	if req.Action == actionFindings {
		return nodeInfo{Findings: n.ownFindings()}, nil
	}
	if req.Action == actionProbe {
		return n.answerProbe(req.Sender), nil
	}
	release, err := n.awaitControlTurn(ctx)
	if err != nil {
		return nodeInfo{}, err
	}
	defer release()
	if n.raft.State() != raft.Leader {
		return nodeInfo{}, errNotLeader
	}
	switch req.Action {
	case actionAdd:
		return n.addNonvoter(ctx, req.Member)
	case actionPromote:
		return nodeInfo{}, n.promote(ctx, req.Member)
	case actionRemove:
		return nodeInfo{}, n.remove(ctx, req.Member)
	case actionTransfer:
		return n.transfer(ctx, req.Member)
	}
	return nodeInfo{}, fmt.Errorf("raftlock: unknown request %q; upgrade node %s", req.Action, n.self.Name)
}
