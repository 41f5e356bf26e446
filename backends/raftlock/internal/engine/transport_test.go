package engine

import (
	"errors"
	"testing"
	"time"

	"github.com/hashicorp/raft"
)

func TestOnlyStoredPiecesAreAcknowledged(t *testing.T) {
	withCluster(t, func(t *testing.T, leader, follower, _ *testNode) {
		to, term, last := follower.cfg.Self, leader.CurrentTerm(), leader.LastIndex()
		req := &raft.AppendEntriesRequest{RPCHeader: leader.header(), Term: term, PrevLogEntry: last, PrevLogTerm: term}
		for i, size := range []int{maxAppendBytes, 1} {
			req.Entries = append(req.Entries, &raft.Log{Index: last + 1 + uint64(i), Term: term, Type: raft.LogNoop, Data: make([]byte, size)})
		}
		follower.log.onWrite(func() error {
			follower.log.onWrite(func() error { return errors.New("the disk is full") })
			return nil
		})
		var resp raft.AppendEntriesResponse
		must(t, leader.transport.appendInPieces(to.RaftID(), to.RaftAddr(), req, &resp))
		if !resp.Success || len(req.Entries) != 1 {
			t.Errorf("success is %v for %d entries, but one was stored", resp.Success, len(req.Entries))
		}
	})
}

func TestSilentPeerFailsALargeRequestInTime(t *testing.T) {
	withCluster(t, func(t *testing.T, leader, follower, _ *testNode) {
		to := follower.cfg.Self
		follower.isolated.Store(true)
		start := time.Now()
		req := &raft.AppendEntriesRequest{Entries: []*raft.Log{{Data: make([]byte, 1<<20)}}}
		err := leader.transport.appendInPieces(to.RaftID(), to.RaftAddr(), req, new(raft.AppendEntriesResponse))
		if took := time.Since(start); err == nil || took > leader.cfg.Timing.StallTimeout() {
			t.Errorf("got error %v after %v", err, took)
		}
	})
}

func TestSlowNodeDelaysItsCampaign(t *testing.T) {
	withCluster(t, func(t *testing.T, leader, slow, _ *testNode) {
		slow.log.onWrite(func() error {
			time.Sleep(300 * time.Millisecond)
			return nil
		})
		leader.commit(t)
		resp := raft.RequestPreVoteResponse{Granted: true}
		must(t, slow.requestPreVote(new(raft.RequestPreVoteRequest), &resp, func() error {
			return errors.New("the slow node campaigns at once")
		}))
		if resp.Granted {
			t.Error("the pre-vote was granted")
		}
	})
}
