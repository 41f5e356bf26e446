package raftlock

import (
	"bytes"
	"fmt"
	"testing"
	"testing/synctest"

	"github.com/hashicorp/raft"
)

// A follower has installed a snapshot and acknowledged later entries. Then the
// leader's requests arrive a second time, as they can after a timeout.
func TestRepeatedReplicationRequests(t *testing.T) {
	withCluster(t, func(t *testing.T, c *testCluster) {
		leader, follower, _ := c.roles()
		c.kill(follower)
		for i := range 60 {
			grant(t, c.backend(leader), fmt.Sprint(i), "a")
		}
		waitReady(t, c.start(follower))
		from, to, snapshot := c.node(leader), c.node(follower).self, c.disks[follower].snapshot.Load()
		header := raft.RPCHeader{ProtocolVersion: raft.ProtocolVersionMax, ID: []byte(from.ID()), Addr: []byte(from.self.raftAddr())}
		term, meta := from.raft.CurrentTerm(), snapshot.meta

		var entry raft.Log
		var appended raft.AppendEntriesResponse
		must(t, c.disks[leader].GetLog(meta.Index+1, &entry))
		must(t, from.transport.AppendEntries(to.raftID(), to.raftAddr(), &raft.AppendEntriesRequest{
			RPCHeader: header, Term: term, PrevLogEntry: meta.Index, PrevLogTerm: meta.Term, Entries: []*raft.Log{&entry},
		}, &appended))
		if !appended.Success {
			t.Error("the first entry after the snapshot was rejected")
		}

		var installed raft.InstallSnapshotResponse
		must(t, from.transport.InstallSnapshot(to.raftID(), to.raftAddr(), &raft.InstallSnapshotRequest{
			RPCHeader: header, Term: term, SnapshotVersion: meta.Version, LastLogIndex: meta.Index, LastLogTerm: meta.Term,
			Configuration: raft.EncodeConfiguration(meta.Configuration), ConfigurationIndex: meta.ConfigurationIndex, Size: meta.Size,
		}, &installed, bytes.NewReader(snapshot.Bytes())))
		synctest.Wait()
		if err := c.disks[follower].GetLog(meta.Index+1, &entry); err != nil || !installed.Success {
			t.Fatalf("after the repeated snapshot (%+v), reading an acknowledged entry gives: %v", installed, err)
		}
		c.awaitEqualStates(t)
	})
}
