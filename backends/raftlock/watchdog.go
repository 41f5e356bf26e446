package raftlock

import (
	"context"
	"errors"
	"slices"
	"time"
)

// surveyPause separates a slow leader's attempts to find a successor.
const surveyPause = 5 * time.Second

var errStalled = errors.New("a commit is overdue")

// survey is what a leader has learned about the other voters.
type survey struct {
	majority  int
	reachable int
	faster    []probed // their disks are much faster than the leader's, or not slow
}

func (n *Node) surveyVoters(ctx context.Context) survey {
	others := n.probeAll(ctx, n.votersExcept(n.self.ID))
	s := survey{majority: majorityOf(1 + len(others))}
	limit := max(n.disk.latency(), n.cfg.slowWrite()) / 2
	for _, p := range others {
		if p.err == nil {
			if s.reachable++; p.info.WriteLatency <= limit {
				s.faster = append(s.faster, p)
			}
		}
	}
	return s
}

// canDoBetter reports whether another leader would commit sooner. It would not if
// its majority needed a slow disk, and that disk would also delay the election.
func (s survey) canDoBetter() bool { return len(s.faster) >= s.majority }

// withWatchdog runs a commit. Heartbeats bypass the leader's disk, so a leader
// with a stalled disk would stay in office. Once it gives up on the commit, the
// transport withholds them, and the followers elect another node.
func (p *proposer) withWatchdog(commit func() error) error {
	n := p.node
	pending, finish := context.WithCancel(context.Background())
	resigned := make(chan bool, 1)
	watchdog := time.AfterFunc(n.cfg.stallTimeout(), func() {
		defer close(resigned)
		if !n.awaitOverdueCommit(pending) {
			n.stalled.Store(true)
			p.resign()
			n.cfg.Logger.Warn("a commit is overdue; giving up leadership", "timeout", n.cfg.stallTimeout())
			resigned <- true
		}
	})
	err := commit()
	if finish(); !watchdog.Stop() && <-resigned {
		n.stalled.Store(false)
		n.leaderChange.store(struct{}{}) // Node.leader has hidden any change since
		return errStalled
	}
	return err
}

// awaitOverdueCommit waits while this node is the best leader that the cluster can
// have. It reports whether the commit finished, which ends the context.
func (n *Node) awaitOverdueCommit(pending context.Context) bool {
	for deadline := time.Now().Add(n.cfg.diskTimeout()); pending.Err() == nil && time.Now().Before(deadline); {
		s := n.surveyVoters(pending)
		s.faster = slices.DeleteFunc(s.faster, func(p probed) bool { return p.info.Writing }) // the commit waits for them
		if s.canDoBetter() || 1+s.reachable < s.majority {
			break
		}
		sleep(pending, n.cfg.HeartbeatTimeout)
	}
	return pending.Err() != nil
}

// yieldIfSlow transfers the leadership if this node's disk stays slow and others
// can do better. No commit may be in progress.
func (p *proposer) yieldIfSlow(ctx context.Context) {
	n := p.node
	if !n.disk.staysSlow() || time.Since(p.surveyed) < surveyPause {
		return
	}
	select {
	case n.controlTurn <- struct{}{}:
		defer func() { <-n.controlTurn }()
	default:
		return
	}
	latency := n.disk.latency()
	ctx, cancel := context.WithTimeout(ctx, latency) // calls wait meanwhile
	defer cancel()
	s := n.surveyVoters(ctx)
	first := p.surveyed.IsZero()
	if p.surveyed = time.Now(); !s.canDoBetter() {
		if first {
			n.cfg.Logger.Warn("the disk is slow, and no majority of faster nodes can take over; clients may need a longer timeout", "write_latency", latency)
		}
		return
	}
	// The library can block forever in a transfer to a node that is behind.
	best := bestSuccessor(s.faster)
	if best.info.LastIndex < n.raft.LastIndex() {
		return
	}
	n.cfg.Logger.Warn("the disk is slow; transferring leadership", "write_latency", latency, "to", best.Name)
	if err := n.raft.LeadershipTransferToServer(best.raftID(), best.raftAddr()).Error(); err != nil {
		n.cfg.Logger.Warn("the leadership transfer failed", "error", err)
	}
}

// tickInterval keeps ticks from occupying a disk that stays slow.
func (n *Node) tickInterval() time.Duration {
	if n.disk.staysSlow() {
		return max(n.cfg.HeartbeatTimeout, 4*n.disk.latency())
	}
	return n.cfg.HeartbeatTimeout
}
