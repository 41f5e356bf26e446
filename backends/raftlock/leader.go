package raftlock

import (
	"context"
	"net"
	"time"

	"github.com/hashicorp/raft"

	"github.com/go-dlm/dlm/backends/raftlock/internal/engine"
	"github.com/go-dlm/dlm/backends/raftlock/internal/link"
	"github.com/go-dlm/dlm/backends/raftlock/internal/state"
)

// leadWhenElected serves calls whenever this node is the leader.
func (n *Node) leadWhenElected() {
	for n.ctx.Err() == nil {
		_, unchanged := n.leaderChange.load()
		for n.raft.State() == raft.Leader && unchanged.Err() == nil {
			err := n.lead(unchanged)
			n.cfg.Logger.Debug("stopped serving as the leader", "reason", err)
			sleep(unchanged, n.cfg.retryPause())
		}
		<-unchanged.Done()
	}
}

// proposer writes the log for one period of leadership. It has one entry in
// flight; the calls that arrive meanwhile share the next.
type proposer struct {
	node  *Node
	log   *engine.Leadership
	clock state.Clock // set by takeOver, before the first commit
}

// lead serves calls until a commit fails or ctx ends. Then all links break, and
// their nodes retry the calls that got no response.
func (n *Node) lead(ctx context.Context) error {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	p := &proposer{node: n, log: n.raft.Lead(cancel)}
	if err := p.takeOver(); err != nil {
		return err
	}
	server := link.NewServer(ctx, n.cfg.stallTimeout(), n.fsm.query)
	n.session.store(server)
	defer n.session.store(nil)
	// Ticks record the time, so that a failover does not restart leases.
	tick := time.NewTimer(n.cfg.HeartbeatTimeout)
	defer tick.Stop()
	for {
		p.log.YieldIfSlow(ctx, n.controlTurn)
		tick.Reset(p.log.TickInterval())
		batch := server.Next(tick.C)
		if err := ctx.Err(); err != nil {
			return err
		}
		if batch.Empty() && !n.fsm.needsTick(p.clock) {
			continue
		}
		outcome, err := p.commit(batch.Ops)
		if err != nil {
			return err
		}
		server.Respond(batch, outcome)
	}
}

// takeOver waits for the entries of earlier leaders and starts the clock.
func (p *proposer) takeOver() error {
	n := p.node
	term := n.raft.CurrentTerm()
	if err := p.log.Barrier(); err != nil {
		return err
	}
	p.clock = n.fsm.newClock(term)
	cluster := n.currentCluster()
	origin := Backup{TokenFloor: cluster.TokenFloor, GrantDelay: cluster.GrantDelay}
	_, err := p.commit(append([]state.Op{origin.op(state.Initialize)}, n.startingSteps()...))
	return err
}

func (p *proposer) commit(ops []state.Op) (state.Outcome, error) {
	entry := p.clock.Stamp(time.Now(), p.node.cfg.limits(), ops)
	response, err := p.log.Commit(entry.Encode())
	if err != nil {
		return state.Outcome{}, err
	}
	outcome := response.(state.Outcome)
	return outcome, outcome.Err
}

// awaitSession returns the link server, and waits briefly for a takeover to end.
func (n *Node) awaitSession() (*link.Server, bool) {
	return n.session.await(n.ctx, time.Now().Add(n.cfg.HeartbeatTimeout), func(s *link.Server) bool { return s != nil })
}

func (n *Node) serveLink(conn net.Conn, from string) {
	defer conn.Close()
	if server, ok := n.awaitSession(); ok {
		server.Serve(conn, from)
	}
}

func (n *Node) serveReads(conn net.Conn, from string) {
	defer conn.Close()
	if server, ok := n.awaitSession(); ok {
		server.ServeReads(conn, from)
	}
}
