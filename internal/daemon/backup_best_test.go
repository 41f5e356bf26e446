package daemon

import (
	"testing"

	"github.com/go-dlm/dlm/backends/raftlock"
)

func TestSnapshotsAreOrderedByProgress(t *testing.T) {
	rising := []raftlock.BackupSource{
		{Stale: true, LastToken: 1, LongestLease: 9},
		{Stale: true, LastToken: 2, LongestLease: 1},
		{Stale: true, LastToken: 2, LongestLease: 2},
		{LastToken: 1},
	}
	for i, a := range rising {
		for j, b := range rising {
			if got := isAhead(a, b); got != (i > j) {
				t.Errorf("isAhead(%+v, %+v) = %v", a, b, got)
			}
		}
	}
}
