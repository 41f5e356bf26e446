package engine

import (
	"testing"
	"testing/synctest"
	"time"

	"github.com/hashicorp/raft"
)

// A follower has installed a snapshot and acknowledged later entries. Then the
// leader's requests arrive a second time, as they can after a timeout.
func TestRepeatedReplicationRequests(t *testing.T) {
	withCluster(t, func(t *testing.T, leader, follower, other *testNode) {
		other.isolated.Store(true)
		for range 10 {
			leader.commit(t)
		}
		must(t, leader.takeSnapshot())
		other.isolated.Store(false)
		for range 10 {
			leader.commit(t)
		}
		snapshots, err := other.cfg.Snapshots.List()
		if len(snapshots) == 0 {
			t.Fatalf("the follower has installed no snapshot: %v", err)
		}
		meta, content, err := other.cfg.Snapshots.Open(snapshots[0].ID)
		must(t, err)
		to, term := other.cfg.Self, follower.CurrentTerm()

		var entry raft.Log
		var appended raft.AppendEntriesResponse
		must(t, leader.log.GetLog(meta.Index+1, &entry))
		must(t, leader.transport.AppendEntries(to.RaftID(), to.RaftAddr(), &raft.AppendEntriesRequest{
			RPCHeader: leader.header(), Term: term, PrevLogEntry: meta.Index, PrevLogTerm: meta.Term, Entries: []*raft.Log{&entry},
		}, &appended))
		if !appended.Success {
			t.Error("the first entry after the snapshot was rejected")
		}

		var installed raft.InstallSnapshotResponse
		must(t, leader.transport.InstallSnapshot(to.RaftID(), to.RaftAddr(), &raft.InstallSnapshotRequest{
			RPCHeader: leader.header(), Term: term, SnapshotVersion: meta.Version, LastLogIndex: meta.Index, LastLogTerm: meta.Term,
			Configuration: raft.EncodeConfiguration(meta.Configuration), ConfigurationIndex: meta.ConfigurationIndex, Size: meta.Size,
		}, &installed, content))
		synctest.Wait()
		err = other.log.GetLog(meta.Index+1, &entry)
		if err != nil || !installed.Success {
			t.Fatalf("after the repeated snapshot (%+v), reading an acknowledged entry gives: %v", installed, err)
		}

		leader.commit(t)
		if got, want := other.cfg.State.Applied(), leader.cfg.State.Applied(); got != want {
			t.Errorf("the follower has applied entry %d, and the leader %d", got, want)
		}
	})
}

// The removed node was cut off, so it still counts itself as a voter.
func TestRemovedNodeCannotRaiseTheTerm(t *testing.T) {
	withCluster(t, func(t *testing.T, leader, follower, removed *testNode) {
		removed.isolated.Store(true)
		must(t, leader.RemoveServer(removed.cfg.Self.RaftID(), 0, 0).Error())
		time.Sleep(10 * time.Second) // the leader's last request to it fails
		removed.isolated.Store(false)
		time.Sleep(3 * time.Second)

		to, term := follower.cfg.Self, leader.CurrentTerm()
		var vote raft.RequestVoteResponse
		must(t, removed.transport.RequestVote(to.RaftID(), to.RaftAddr(), &raft.RequestVoteRequest{
			RPCHeader: removed.header(), Term: term + 1, LastLogTerm: term, LastLogIndex: removed.LastIndex(), LeadershipTransfer: true,
		}, &vote))
		if now := follower.CurrentTerm(); vote.Granted || now != term || leader.State() != raft.Leader {
			t.Errorf("the term went from %d to %d, and the vote is %+v", term, now, vote)
		}
	})
}
