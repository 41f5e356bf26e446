//go:build compat

package compat_test

import (
	"fmt"
	"path/filepath"
	"testing"

	"github.com/go-dlm/dlm/internal/longtest"
)

// The last node keeps its list of three peers. The first release with a daemon did not
// record that it had removed the other two, so only its log or its snapshot shows it.
func TestShrunkClusterGrantsAfterAnUpgrade(t *testing.T) {
	forEachDaemonRelease(t, func(t *testing.T, old string) {
		for _, compacted := range longtest.Pick([]bool{false}, []bool{false, true}) { // filling the log takes long
			if compacted && filepath.Base(old) != firstDaemonRelease {
				continue
			}
			t.Run(fmt.Sprint("compacted=", compacted), func(t *testing.T) {
				t.Parallel()
				nodes := newNodes(t, 3)
				startCluster(nodes, old, old, old)
				last := nodes[0]
				last.lead()
				for _, n := range nodes[1:] {
					last.client(old).run(t, 0, "", "cluster", "remove", n.name)
					n.Kill()
				}
				before := nextToken(last)
				if compacted {
					last.FillLog(18)
				}
				last.Terminate()
				last.startAmong(nodes, newBinary).WaitReady()
				if token := nextToken(last); token <= before {
					t.Errorf("token %d follows %d", token, before)
				}
			})
		}
	})
}
