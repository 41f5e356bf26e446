package sqlitelock_test

import (
	"os"
	"testing"

	"github.com/go-dlm/dlm/driver/drivertest"
)

// Only the shared suites run in parallel. The other tests are CPU-bound, and
// would starve those that keep real leases alive.
func TestMain(m *testing.M) {
	if role := os.Getenv(childRole); role != "" {
		os.Exit(runChild(role))
	}
	drivertest.Main(m)
}
