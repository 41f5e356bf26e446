package remotelock

import (
	"io"
	"strings"
	"testing"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/daemon/daemontest"
	"github.com/go-dlm/dlm/internal/daemon/server"
)

// probesOf reads words of the form ADDRESS=STATE. The state is "down", "empty", or the ID
// of a cluster. A + after that marks a node that is available, and a ! one that also leads.
func probesOf(text string) (probes []probe) {
	for word := range strings.FieldsSeq(text) {
		addr, state, _ := strings.Cut(word, "=")
		id := strings.TrimRight(state, "+!")
		info := &dlmv1.InfoResponse{ClusterId: strings.TrimPrefix(id, "empty"), Available: id != state, Leader: strings.HasSuffix(state, "!")}
		if state == "down" {
			probes = append(probes, probe{addr: addr, err: io.EOF})
		} else {
			probes = append(probes, probe{addr: addr, node: &node{addr: addr, info: info}})
		}
	}
	return probes
}

func TestConflictIsSettledByAMajorityOfAllAddresses(t *testing.T) {
	for nodes, want := range map[string]string{
		"a=x b=c+ c=c!":                   "c",
		"a=x! b=c+ c=c+":                  "b",
		"a=x! b=c c=c":                    "b",
		"a=x b=c+ c=c+ d=c! e=down":       "d",
		"a=x b=c+ c=down":                 "",
		"a=x b=c+ c=empty":                "",
		"a=x! b=y! c=z!":                  "",
		"a=x! a=x! b=c!":                  "",
		"a=x! b=x+ c=x+ d=c! e=c+ f=down": "",
		"a=x b=c+ c=c! d=down e=down":     "",
		"127.0.0.1:1=x 127.0.0.1:2=c+ 127.0.0.1:3=c! [::1]:1=down [::1]:2=down [::1]:3=down": "127.0.0.1:3",
		"[::1]:1=x [::1]:2=c+ [::1]:3=c! unresolved:1=down":                                  "",
	} {
		n, err := choose(probesOf(nodes), "")
		switch {
		case want == "" && n != nil:
			t.Errorf("%s: chose %s", nodes, n.addr)
		case want == "":
			daemontest.WantError(t, err, driver.ErrInvalid, "belong to different clusters")
		case err != nil || n.addr != want:
			t.Errorf("%s: chose %+v, %v; want %s", nodes, n, err, want)
		}
	}
}

func TestLostMajorityIsExplained(t *testing.T) {
	for nodes, want := range map[string]string{
		"a=empty b=empty c=c":             "is on c, but not on a, b.",
		"a=empty b=down c=c":              "is on c, but not on a.",
		"a=empty b=empty c=empty d=c e=c": "is on d, e, but not on a, b, c.",
		"a=empty b=c c=c":                 "",
		"a=empty b=empty c=c+":            "",
		"a=empty b=empty c=empty":         "",
		"a=down b=down c=c":               "",
	} {
		got := explainLostMajority(probesOf(nodes))
		if !strings.Contains(got, want) || want == "" && got != "" {
			t.Errorf("%s: got %q, want %q", nodes, got, want)
		}
	}
	if n, err := choose(probesOf("a=empty b=empty c=c"), ""); err != nil || n.addr != "c" {
		t.Errorf("chose %+v, %v; want the survivor", n, err)
	}
}

// A response binds the backend to its cluster only if that has served a step.
func TestOnlyAClusterThatServesBindsTheBackend(t *testing.T) {
	b := open(t, Options{}, daemontest.Start(t, server.Config{}).Addr)
	n := b.nodes.node
	respond := func(cluster string, reason dlmv1.Reason) error {
		n.steps = fakeNode{cluster: cluster, results: []*dlmv1.StepResult{{Error: &dlmv1.Error{Reason: reason}}}}
		return b.newRequest(nil, []*dlmv1.Step{{}}).roundTrip(t.Context(), n).err
	}
	must(t, respond("stray", dlmv1.Reason_REASON_UNAVAILABLE))
	must(t, respond("first", dlmv1.Reason_REASON_HELD))
	must(t, respond("", dlmv1.Reason_REASON_UNAVAILABLE))
	daemontest.WantText(t, respond("second", dlmv1.Reason_REASON_HELD).Error(), "restart the client")
}
