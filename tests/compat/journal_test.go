//go:build compat

package compat_test

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/go-dlm/dlm/tests/servers"
)

// TestJournal has both versions write one journal in turn. Each must read all of it.
func TestJournal(t *testing.T) {
	forEachRelease(t, recent(oldBinaries), func(t *testing.T, old string) {
		postgres := servers.StartPostgres(t, nil).URL("postgres")
		for name, versions := range map[string][2]string{"upgrade": {old, newBinary}, "rollback": {newBinary, old}} {
			t.Run(name+"/beside a SQLite store", func(t *testing.T) {
				url := "sqlite://" + filepath.Join(t.TempDir(), "locks.db")
				shareJournal(t, versions, func(binary string) command { return command{binary, url} })
			})
			t.Run(name+"/postgres", func(t *testing.T) {
				url := "sqlite://" + filepath.Join(t.TempDir(), "locks.db")
				shareJournal(t, versions, func(binary string) command { return command{binary, url} }, "--journal", postgres+"&schema="+name)
			})
			t.Run(name+"/daemon", func(t *testing.T) {
				n := newNodes(t, 1)[0]
				shareJournal(t, versions, func(binary string) command {
					if n.Running() {
						n.Terminate()
					}
					n.start(binary).WaitReady()
					return n.client(binary)
				})
			})
		}
	})
}

// shareJournal calls use to change to a version, which also replaces the daemon if there is one.
func shareJournal(t *testing.T, versions [2]string, use func(binary string) command, flags ...string) {
	var earlier []map[string]any
	for turn, binary := range []string{versions[0], versions[1], versions[0]} {
		c := use(binary)
		with := func(args ...string) []string { return append(flags[:len(flags):len(flags)], args...) }
		c.run(t, 3, "", with("run", "--label=nightly-ü", key, "--", "sh", "-c", "exit 3")...)
		c.output(t, with("acquire", "--shared", "--ttl=1h", key)...)
		c.output(t, with("release", "--force", key)...)

		var page struct{ Holds []map[string]any }
		servers.Until(t, "the history has the new holds", func() bool {
			page.Holds = nil
			must(t, json.Unmarshal([]byte(c.output(t, with("history", "--json", "--connect-timeout=1m", key)...)), &page))
			return len(page.Holds) == 2*turn+2 &&
				fmt.Sprint(page.Holds[0]["outcome"], " ", page.Holds[1]["exit_status"]) == "forced 3"
		})
		for i, hold := range earlier {
			for field, want := range hold {
				if got, known := page.Holds[i+2][field]; (known || binary == newBinary) && !reflect.DeepEqual(got, want) {
					t.Errorf("%s reads %s as %v, want %v, in %v", binary, field, got, want, hold)
				}
			}
		}
		earlier = page.Holds
	}
}

// The daemon's first release cannot report that it leaves a lease to run out.
func TestMinHoldOfAnOldClientIsNoLoss(t *testing.T) {
	first := slices.DeleteFunc(slices.Clone(oldBinaries), func(path string) bool { return filepath.Base(path) != firstDaemonRelease })
	forEachRelease(t, first, func(t *testing.T, old string) {
		for name, start := range map[string]func(*testing.T) *node{
			"raft": func(t *testing.T) *node { return newNodes(t, 1)[0].start(newBinary) },
			"sqlite": func(t *testing.T) *node {
				return &node{DLM: servers.StartDLMOver(t, "sqlite://"+filepath.Join(t.TempDir(), "locks.db")), t: t}
			},
		} {
			t.Run(name, func(t *testing.T) {
				t.Parallel()
				n := start(t)
				n.WaitReady()
				for _, ttl := range []string{"5s", "30s"} { // below and above the rest of the hold
					n.client(old).run(t, 0, "", "run", "--min-hold=8s", "--ttl="+ttl, "k"+ttl, "--", "true")
				}
				reader := n.client(newBinary)
				servers.Until(t, "the holds end", func() bool { return !strings.Contains(reader.output(t, "history", "--json"), `"outcome":"held"`) })
				reader.run(t, 0, `"holds":[]`, "history", "--json", "--lost")
				reader.run(t, 0, "k5s", "history")
				if log := n.Log(); strings.Contains(log, "ended without a release") { // as for DLMHoldsExpired
					t.Errorf("the daemon counts a loss:\n%s", log)
				}
			})
		}
	})
}
