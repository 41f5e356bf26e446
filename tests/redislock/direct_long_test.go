//go:build long

package redislock_test

import (
	"testing"

	"github.com/go-dlm/dlm/backends/redislock"
	"github.com/go-dlm/dlm/driver/drivertest"
	testrig "github.com/go-dlm/dlm/tests/rig"
	"github.com/go-dlm/dlm/tests/servers"
)

func TestConformanceDirect(t *testing.T) {
	t.Parallel()
	s := servers.StartRedis(t, nil)
	open := func(t *testing.T) *drivertest.Harness { return harness(t, single(s), redislock.Options{Direct: true}) }
	t.Run("cases", func(t *testing.T) { drivertest.Run(t, open) })
	t.Run("operations", func(t *testing.T) { testrig.Operations(t, 2, open) })
}
