package consullock_test

import (
	"testing"

	"github.com/go-dlm/dlm/backends/consullock"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/patterntest"
	"github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

// The patterns use short TTLs, so they do not run while other tests start servers.
func TestPatterns(t *testing.T) {
	list := servers.StartConsulCluster(t, 1, nil)
	// More cases at once saturate the server, and withdrawals time out.
	admit := rig.LimitCases(3)
	patterntest.Run(t, patterntest.Over(func(tb testing.TB) *drivertest.Harness {
		admit(tb)
		return harness(tb, list, consullock.Options{})
	}))
}
