package raftlock

import (
	"context"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// election adapts elections to slow disks. The library's timeout includes the
// candidate's writes and those of its voters, so with syncs of 0.2s nobody would win.
type election struct {
	mu      sync.Mutex
	release *time.Timer // not nil while the library's timer is held
	term    uint64
	prompt  int // voters that responded promptly in the term
}

// requestPreVote wraps a pre-vote request. A node with a slow disk lets the others
// campaign first.
func (n *Node) requestPreVote(req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse, send func() error) error {
	<-n.started
	latency := n.disk.latency()
	if latency >= n.cfg.slowWrite() && time.Since(n.raft.LastContact()) < n.cfg.stallTimeout() {
		resp.Term, resp.Granted = req.Term, false
		return nil
	}
	sent := time.Now()
	if err := skipStaleConns(send); err != nil || !resp.Granted {
		return err
	}
	noticeable := n.cfg.HeartbeatTimeout / 20
	if time.Since(sent) >= noticeable {
		// The peer may have been storing its own vote. Its request goes first, to avoid a split vote.
		sleep(n.ctx, noticeable)
	}
	if latency >= noticeable {
		n.holdElectionTimer() // the library starts it anew once it has stored this node's vote
	}
	return nil
}

// requestVote wraps a vote request. The election lasts while a live voter stores
// its vote, unless a majority has responded without it.
func (n *Node) requestVote(voter endpoint, term uint64, send func() error) error {
	<-n.started
	pending, finish := context.WithCancel(n.ctx)
	defer finish()
	interval := n.cfg.HeartbeatTimeout / 4
	late := time.AfterFunc(interval, func() {
		for n.raft.State() == raft.Candidate && n.raft.CurrentTerm() == term {
			if 1+n.election.countPrompt(term, 0) >= majorityOf(len(n.votersExcept(""))) {
				return
			}
			if _, err := n.probe(pending, voter); err == nil {
				n.holdElectionTimer()
			}
			if !sleep(pending, interval) {
				return
			}
		}
	})
	err := skipStaleConns(send)
	if late.Stop() && err == nil {
		n.election.countPrompt(term, 1)
	}
	return err
}

func majorityOf(voters int) int { return voters/2 + 1 }

// countPrompt adds to the prompt responses of a term, and returns their number.
func (e *election) countPrompt(term uint64, add int) int {
	e.mu.Lock()
	defer e.mu.Unlock()
	if term != e.term {
		e.term, e.prompt = term, 0
	}
	e.prompt += add
	return e.prompt
}

// holdElectionTimer stops a candidate's timer. It starts anew a heartbeat timeout
// after the last call.
func (n *Node) holdElectionTimer() {
	e := &n.election
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.release != nil {
		e.release.Reset(n.cfg.HeartbeatTimeout)
		return
	}
	n.setElectionTimeout(n.cfg.diskTimeout())
	e.release = time.AfterFunc(n.cfg.HeartbeatTimeout, func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.release = nil
		n.setElectionTimeout(n.cfg.HeartbeatTimeout)
	})
}

// setElectionTimeout also applies to a running election. The library rereads its
// timeouts only when the heartbeat timeout falls.
func (n *Node) setElectionTimeout(timeout time.Duration) {
	for _, extra := range []time.Duration{1, 0} {
		n.reloadRaft(func(c *raft.ReloadableConfig) {
			c.HeartbeatTimeout, c.ElectionTimeout = n.cfg.HeartbeatTimeout+extra, timeout+extra
		})
	}
}
