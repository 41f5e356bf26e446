package formation

import (
	"slices"
	"strings"
	"testing"
	"time"
)

// endpointsOf returns a node for each letter. An upper-case one is another node at the
// address of the lower-case one.
func endpointsOf(letters string) (nodes []Endpoint) {
	for id := range strings.SplitSeq(letters, "") {
		nodes = append(nodes, Endpoint{ID: id, Name: id, Addr: strings.ToLower(id)})
	}
	return nodes
}

// responsesOf returns the responses of nodes that agree on their cluster. The leader may be "".
func responsesOf(nodes, clusterID, leader, members string) (responses []Response) {
	for _, self := range endpointsOf(nodes) {
		report := Report{Self: self, ClusterID: clusterID, Leader: Endpoint{ID: leader}, Members: endpointsOf(members)}
		responses = append(responses, Response{Addr: self.Addr, Report: report})
	}
	return responses
}

// leaderless returns the first of the voters of the cluster "own".
func leaderless(voters string) Moment {
	var local Local
	local.Cluster.ID = "own"
	for _, node := range endpointsOf(voters) {
		local.Members = append(local.Members, Member{Endpoint: node, Voter: true})
	}
	now := time.Unix(1e9, 0)
	return New(Settings{Self: local.Members[0].Endpoint}, Record{}, now).At(local, now)
}

// Node c tells a that b leads a membership without a.
func TestRemovalNeedsTheLeaderAndAMajority(t *testing.T) {
	agree := func(nodes string) []Response { return responsesOf(nodes, "own", "b", "bcde") }
	for name, tt := range map[string]struct {
		witnesses []Response
		removed   bool
	}{
		"nobody":                         {nil, false},
		"the leader alone":               {agree("b"), false},
		"half of the members":            {agree("bc"), false},
		"a majority":                     {agree("bcd"), true},
		"all but the leader":             {agree("cde"), false},
		"one member twice":               {agree("bcc"), false},
		"the third is no member":         {agree("bcx"), false},
		"the third has another leader":   {slices.Concat(agree("bc"), responsesOf("d", "own", "e", "bcde")), false},
		"the third still lists the node": {slices.Concat(agree("bc"), responsesOf("d", "own", "b", "abcde")), false},
	} {
		verdict, _ := leaderless("abcde").Decide(Survey{Responses: agree("c"), Witnesses: tt.witnesses})
		if removed := verdict.HasCause(Removed); removed != tt.removed {
			t.Errorf("%s: removed is %t, want %t", name, removed, tt.removed)
		}
	}
}

func TestSuccessorMustWorkAndLeaveNoMajority(t *testing.T) {
	for name, tt := range map[string]struct {
		voters    string
		responses []Response
		succeeded bool
	}{
		"three of five are left":           {"abcde", responsesOf("DE", "new", "D", "DE"), false},
		"two of five are left":             {"abcde", responsesOf("CDE", "new", "D", "CDE"), true},
		"two of four are left":             {"abcd", responsesOf("CD", "new", "D", "CD"), true},
		"the successor can elect a leader": {"abc", responsesOf("BC", "new", "", "BCD"), true},
		"half of the successor runs":       {"abc", responsesOf("BC", "new", "", "BCDE"), false},
	} {
		verdict, _ := leaderless(tt.voters).Decide(Survey{Responses: tt.responses})
		if succeeded := verdict.HasCause(Succeeded); succeeded != tt.succeeded {
			t.Errorf("%s: succeeded is %t, want %t", name, succeeded, tt.succeeded)
		}
	}
}

// This cluster has taken the addresses of A and B.
func TestMergeIsAdvisedWhileThePeerHasAMajority(t *testing.T) {
	m := leaderless("ab")
	m.Leader = m.Self
	for members, merge := range map[string]bool{"ABC": false, "ABCD": false, "ABCDE": true} {
		advice := m.AdviceOnForeign(responsesOf("C", "old", "", members)[0].Report)
		if (advice == mergeAdvice) != merge {
			t.Errorf("a peer with the members %s: %s", members, advice)
		}
	}
}
