package group_test

import (
	"slices"
	"strings"
	"testing"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/group"
)

func TestParsePrimary(t *testing.T) {
	p := group.ParsePrimary(map[string]string{
		"master_replid": "new", "master_replid2": "old", "sync_full": "5", "sync_partial_ok": "2",
		"slave0": "ip=b,port=1,state=online,offset=7,lag=40", // the connection that b has left behind
		"slave1": "ip=b,port=1,state=online,offset=9,lag=1",
		"slave2": "ip=::1,port=2,state=online,offset=8,lag=4",
		"slave3": "ip=loading,port=3,state=online,offset=0,lag=0",
		"slave4": "ip=waiting,port=4,state=wait_bgsave,offset=0,lag=0",
		"slave5": "ip=backup,port=0,state=online,offset=0,lag=0",
	})
	want := []group.Replica{{Addr: "b:1"}, {Addr: "[::1]:2", Silent: true}}
	if p.Term.String() != "new 5 2 3" || p.FormerReplID != "old" || p.Online != 3 || !slices.Equal(p.Replicas, want) {
		t.Errorf("got %+v", p)
	}
}

// marker returns a marker with some stored fields.
func marker(fields map[string]string) group.Marker {
	values := make([]string, len(group.Fields))
	for i, name := range group.Fields {
		values[i] = fields[name]
	}
	return group.ParseMarker(values)
}

func TestMarkerKeepsItsStoredForm(t *testing.T) {
	stored := []string{"a:1 b:1", "c:1", "d:1", "a:1=x b:1=y", "id a:1", "id 3 2 1", "b:1 c:1", "1700000000000000", "1", "former", "4", "5", "2"}
	if got := group.ParseMarker(stored).Values(); !slices.Equal(got, stored) {
		t.Errorf("got %q", got)
	}
	for i, name := range group.Fields {
		changed := slices.Clone(stored)
		changed[i] = ""
		if group.ParseMarker(changed).Equal(group.ParseMarker(stored)) {
			t.Errorf("Equal ignores %s", name)
		}
	}
}

// These are the cases that the model lacks: older releases, reset counters, clocks and clusters.
func TestPreview(t *testing.T) {
	const (
		open   = "open"
		paused = "paused"
		stuck  = "no quorum"
	)
	abc := map[string]string{"members": "a b c", "nodes": "a=1 b=2 c=3", "term": "id 2 0 0", "followers": "b c", "since": "0"}
	for name, c := range map[string]struct {
		stored map[string]string
		// servers are the primary and its replicas.
		servers string
		term    group.Term
		nodes   map[string]string
		state   string
		members string
	}{
		"an upgrade": {
			map[string]string{"replid": "id", "syncs": "2", "partial": "0", "since": "0", "replicas": "2"},
			"a b c",
			group.Term{ReplID: "id", Full: 2},
			nil, open, "a b c",
		},
		"an upgrade after a failover": {
			map[string]string{"replid": "former", "syncs": "2", "partial": "0", "since": "0", "replicas": "2"},
			"a b c",
			group.Term{ReplID: "id", Full: 2},
			nil, paused, "a b c",
		},
		"an upgrade while three of four replicas are away": {
			map[string]string{"replid": "id", "syncs": "4", "partial": "0", "since": "0", "replicas": "4"},
			"a b",
			group.Term{ReplID: "id", Full: 4},
			nil, stuck, "",
		},
		"one replica has reconnected": {abc, "a b c", group.Term{ReplID: "id", Full: 2, Partial: 1}, nil, open, "a b c"},
		"both have reconnected":       {abc, "a b c", group.Term{ReplID: "id", Full: 2, Partial: 2}, nil, paused, "a b c"},
		"the counters were reset":     {abc, "a b c", group.Term{ReplID: "id", Partial: 2}, nil, paused, "a b c"},
		"the clock was set back": {
			map[string]string{"members": "a b c", "term": "id 2 0 0", "since": "9000000000000000"},
			"a b c",
			group.Term{ReplID: "id", Full: 2},
			nil, paused, "a b c",
		},
		"a member that is present is to be forgotten": {
			map[string]string{"members": "a b c", "forget": "b c", "term": "id 2 0 0", "since": "0"},
			"a b",
			group.Term{ReplID: "id", Full: 2},
			nil, open, "a b",
		},
		"a member that is present is to be forgotten, and another is missing": {
			map[string]string{"members": "a b c", "forget": "b", "term": "id 2 0 0", "since": "0"},
			"a b",
			group.Term{ReplID: "id", Full: 2},
			nil, open, "a b c",
		},
		"two replicas have one address": {
			map[string]string{"members": "a b c", "term": "id 2 0 0", "since": "0"}, "d b b", group.Term{ReplID: "next"}, nil, stuck, "a b c",
		},
		"all nodes have moved": {abc, "x y z", group.Term{ReplID: "next"}, map[string]string{"x": "1", "y": "2", "z": "3"}, paused, "x y z"},
		"a node has taken the address of another": {
			abc, "a c", group.Term{ReplID: "next"}, map[string]string{"a": "1", "c": "2"}, paused, "a c 3",
		},
		"another shard's node has taken a member's address": {
			abc, "a b", group.Term{ReplID: "next"}, map[string]string{"a": "1", "b": "9", "y": "2"}, stuck, "a y c",
		},
		"a slot has brought another shard's marker": {
			abc, "x y", group.Term{ReplID: "other"}, map[string]string{"a": "1", "b": "2", "c": "3", "x": "8", "y": "9"}, paused, "x y",
		},
		"a new node has replaced the shard's primary": {
			abc, "x y", group.Term{ReplID: "next"}, map[string]string{"a": "1", "b": "2", "c": "3", "x": "8", "y": "9"}, stuck, "a b c",
		},
	} {
		t.Run(name, func(t *testing.T) {
			servers := strings.Fields(c.servers)
			p := group.Primary{Term: c.term, Online: len(servers) - 1, Now: time.Unix(1e9, 0)}
			if c.term.ReplID == "next" {
				p.FormerReplID = "id"
			}
			for _, addr := range servers[1:] {
				p.Replicas = append(p.Replicas, group.Replica{Addr: addr})
			}
			s := group.Rules{Replicas: 1, Pause: ttl}.Preview(p, group.Identity{Addr: servers[0], Nodes: c.nodes}, marker(c.stored))
			state := stuck
			if s.Open() {
				state = open
			} else if s.Begun && s.Remaining == ttl {
				state = paused
			}
			if state != c.state || strings.Join(s.Members, " ") != c.members {
				t.Errorf("%s, want %s with the members %q: %+v", state, c.state, c.members, s)
			}
		})
	}
}
