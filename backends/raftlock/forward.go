package raftlock

import (
	"context"
	"errors"
	"fmt"
	"strings"
	"sync"
	"time"

	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
	"github.com/go-dlm/dlm/backends/raftlock/internal/peer"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
	"github.com/go-dlm/dlm/driver"
)

// leader returns the leader as far as this node knows.
func (n *Node) leader() (endpoint, bool) { return n.raft.KnownLeader() }

// maintainUplink keeps a link to the current leader, which may be this node.
func (n *Node) maintainUplink() {
	for n.ctx.Err() == nil {
		_, unchanged := n.leaderChange.load()
		if leader, ok := n.raft.ForwardingTarget(); ok {
			n.cfg.Logger.Info("leader elected", "leader", leader.Name, "term", n.raft.CurrentTerm())
			for ok {
				err := n.runUplink(unchanged, leader)
				n.cfg.Logger.Debug("no link to the leader", "leader", leader.Name, "error", err)
				if ok = sleep(unchanged, n.cfg.retryPause()); ok {
					leader, ok = n.raft.ForwardingTarget()
				}
			}
		}
		<-unchanged.Done()
	}
}

func (n *Node) runUplink(ctx context.Context, leader endpoint) error {
	var reads sync.WaitGroup
	defer reads.Wait()
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	return n.runLink(ctx, leader, peer.Link, func(c *link.Client) {
		n.uplink.store(c)
		reads.Go(func() { n.maintainReadLink(ctx, leader) })
	})
}

// maintainReadLink keeps a second link for reads, if the leader offers one. On a
// single connection, renewals would queue behind large responses.
func (n *Node) maintainReadLink(ctx context.Context, leader endpoint) {
	for ok := true; ok; ok = sleep(ctx, n.cfg.pollInterval()) {
		if info, err := n.probe(ctx, leader); err == nil {
			if !info.ReadLinks {
				return
			}
			err = n.runLink(ctx, leader, peer.Reads, n.readLink.Store)
			n.cfg.Logger.Debug("no read link to the leader", "leader", leader.Name, "error", err)
		}
	}
}

func (n *Node) runLink(ctx context.Context, leader endpoint, service peer.Service, up func(*link.Client)) error {
	conn, err := n.dial(ctx, leader, service)
	if err != nil {
		return err
	}
	defer context.AfterFunc(ctx, func() { conn.Close() })()
	return link.Run(conn, n.cfg.stallTimeout(), up)
}

// awaitLink returns the link for a request.
func (n *Node) awaitLink(ctx context.Context, req link.Request, deadline time.Time) (*link.Client, error) {
	if reads := n.readLink.Load(); req.Query != nil && reads != nil && !reads.Broken() {
		return reads, nil
	}
	return n.awaitUplinkFor(ctx, deadline, req.Ops...)
}

func (n *Node) awaitUplink(ctx context.Context, deadline time.Time) (*link.Client, error) {
	client, ok := n.uplink.await(ctx, deadline, func(c *link.Client) bool { return c != nil && !c.Broken() })
	if !ok {
		return nil, n.unavailable(ctx)
	}
	return client, nil
}

// unavailable explains why no leader was reached.
func (n *Node) unavailable(ctx context.Context) error {
	err := context.Cause(n.ctx)
	if err == nil {
		reason := "cannot reach a majority of the cluster"
		if _, ok := n.member(n.self.ID); !ok {
			reason = "is not a member of a cluster"
		}
		if r := n.currentRefusal(); r.Excluded() {
			reason = "cannot serve: " + r.Cause.String() + ". " + r.Cause.Fix()
		} else if joinErr, _ := n.joinErr.load(); joinErr != nil {
			reason += ": " + joinErr.Error()
		} else if r := n.currentRefusal(); r.Conflict() {
			reason += ": " + r.Cause.String()
		}
		if problem := n.certificateProblem(); !strings.Contains(reason, problem) {
			reason += ": " + problem
		}
		err = fmt.Errorf("%w: node %s %s", ErrNoLeader, n.self.Name, reason)
	}
	if ctx.Err() != nil {
		err = fmt.Errorf("%w: %w", err, ctx.Err())
	}
	return &driver.UnreachableError{Err: err}
}

// forward has the leader commit a request with valid steps. It retries after a
// broken link; package link explains why that is safe.
func (n *Node) forward(ctx context.Context, req link.Request) (*link.Response, error) {
	if err := ctx.Err(); err != nil {
		return nil, classify(err, false)
	}
	deadline := time.Now().Add(n.cfg.electionWait())
	for inDoubt := false; ; {
		client, err := n.awaitLink(ctx, req, deadline)
		if err != nil {
			return nil, classify(err, inDoubt)
		}
		resp, sent, err := client.Do(ctx, req)
		if err == nil {
			return resp, checkResponse(req, resp)
		}
		inDoubt = inDoubt || sent
		switch {
		case !errors.Is(err, link.ErrBroken):
			return nil, classify(fmt.Errorf("raftlock: no response from the leader: %w", err), inDoubt)
		case sent && !prepareRetry(req.Ops):
			return nil, &driver.UnreachableError{Err: fmt.Errorf("raftlock: %w; the request may have been applied", err)}
		case time.Now().After(deadline):
			return nil, classify(n.unavailable(ctx), inDoubt)
		}
	}
}

func classify(err error, inDoubt bool) error {
	if inDoubt {
		return err
	}
	return fmt.Errorf("%w: %w", driver.ErrNotApplied, err)
}

func checkResponse(req link.Request, resp *link.Response) error {
	if resp.Err == nil && len(resp.Results) != len(req.Ops) {
		return fmt.Errorf("raftlock: the leader sent %d results for %d operations", len(resp.Results), len(req.Ops))
	}
	return resp.Err
}

// prepareRetry marks steps that may have been applied, and reports whether they
// can be repeated. A second forced release could remove the next holder, and
// would not report the first.
func prepareRetry(ops []state.Op) bool {
	for i := range ops {
		if ops[i].Kind == state.ForceRelease {
			return false
		}
		ops[i].Retry = true
	}
	return true
}

// apply commits one step.
func (n *Node) apply(ctx context.Context, op state.Op) state.Result {
	return n.applyAll(ctx, []state.Op{op})[0]
}

// catchUp waits until this node has applied all that was committed before the call.
func (n *Node) catchUp(ctx context.Context) error {
	resp, err := n.forward(ctx, link.Request{})
	if err != nil {
		return err
	}
	for {
		applied := n.fsm.stats().Index
		if applied >= resp.Index {
			return nil
		}
		if err := n.interrupted(ctx); err != nil {
			return fmt.Errorf("raftlock: node %s is %d entries behind the leader: %w", n.self.Name, resp.Index-applied, err)
		}
		sleep(ctx, n.cfg.retryPause())
	}
}
