package engine

import (
	"context"
	"errors"
	"sync"
	"time"

	"github.com/hashicorp/raft"
)

// election adapts elections to slow disks. The library's timeout includes the
// candidate's writes and those of its voters, so with syncs of 0.2s nobody would win.
type election struct {
	mu      sync.Mutex
	release *time.Timer // restarts the library's election timer; not nil exactly while that is held
	term    uint64      // of the latest vote request that was counted
	prompt  int         // the voters that responded in that term before they were late
}

// requestPreVote wraps a pre-vote request. A node with a slow disk lets the others
// campaign first.
func (r *Raft) requestPreVote(req *raft.RequestPreVoteRequest, resp *raft.RequestPreVoteResponse, send func() error) error {
	<-r.started
	latency := r.disk.latency()
	if latency >= r.cfg.Timing.slowWrite() && time.Since(r.LastContact()) < r.cfg.Timing.StallTimeout() {
		resp.Term, resp.Granted = req.Term, false
		return nil
	}
	sent := time.Now()
	err := skipStaleConns(send)
	if err != nil || !resp.Granted {
		return err
	}
	noticeable := r.cfg.Timing.Heartbeat / 20
	if time.Since(sent) >= noticeable {
		// The peer may have been storing its own vote. Its request goes first, to avoid a split vote.
		sleep(r.ctx, noticeable)
	}
	if latency >= noticeable {
		// The library is about to store this node's own vote. That write must not
		// use up the time of the election.
		r.holdElectionTimer()
	}
	return nil
}

// requestVote wraps a vote request. The election lasts while a live voter stores
// its vote, unless a majority has responded without it.
func (r *Raft) requestVote(voter Endpoint, term uint64, send func() error) error {
	<-r.started
	pending, finish := context.WithCancel(r.ctx)
	defer finish()
	interval := r.cfg.Timing.Heartbeat / 4
	late := time.AfterFunc(interval, func() {
		for r.State() == raft.Candidate && r.CurrentTerm() == term {
			responded := 1 + r.election.countPrompt(term, 0) // including this node
			if responded >= majorityOf(len(r.voters())) {
				return
			}
			if _, err := r.cfg.Peers.Probe(pending, voter); err == nil {
				r.holdElectionTimer()
			}
			if !sleep(pending, interval) {
				return
			}
		}
	})
	err := skipStaleConns(send)
	if late.Stop() && err == nil {
		r.election.countPrompt(term, 1)
	}
	return err
}

// skipStaleConns repeats a request until it has had a new connection. Each pooled
// connection to a peer that has restarted would cost one round of the election.
func skipStaleConns(request func() error) (err error) {
	for range pooledConns + 1 {
		err = request()
		if err == nil || errors.Is(err, context.DeadlineExceeded) {
			break
		}
	}
	return err
}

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
func (r *Raft) holdElectionTimer() {
	e := &r.election
	e.mu.Lock()
	defer e.mu.Unlock()
	if e.release != nil {
		e.release.Reset(r.cfg.Timing.Heartbeat)
		return
	}
	r.setElectionTimeout(r.cfg.Timing.diskTimeout())
	e.release = time.AfterFunc(r.cfg.Timing.Heartbeat, func() {
		e.mu.Lock()
		defer e.mu.Unlock()
		e.release = nil
		r.setElectionTimeout(r.cfg.Timing.Heartbeat)
	})
}

// setElectionTimeout also applies to a running election. The library rereads its
// timeouts only when the heartbeat timeout falls, so this raises both by a
// nanosecond and then lowers them.
func (r *Raft) setElectionTimeout(timeout time.Duration) {
	for _, extra := range []time.Duration{1, 0} {
		r.reload(func(c *raft.ReloadableConfig) {
			c.HeartbeatTimeout = r.cfg.Timing.Heartbeat + extra
			c.ElectionTimeout = timeout + extra
		})
	}
}
