package patterntest_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
	"github.com/go-dlm/dlm/patterntest"
)

func TestMain(m *testing.M) { drivertest.Main(m) }

// over runs the suite on memory, seen through a wrapper.
func over(t *testing.T, wrap func(driver.Backend) driver.Backend) {
	t.Parallel()
	patterntest.RunSynctest(t, patterntest.Memory(&memlock.Options{LivenessWindow: 10 * time.Second}, wrap))
}

func TestMemory(t *testing.T) {
	over(t, nil)
}

// The suite runs on stores that can do less, too.
func TestRefusals(t *testing.T) {
	over(t, func(b driver.Backend) driver.Backend {
		b = drivertest.Hide(b, drivertest.Hidden{Downgrader: true, MultiAcquirer: true, Resizer: true})
		return drivertest.Intercept(b, drivertest.Hooks{Properties: func() driver.Properties {
			p := b.Properties()
			p.SharedMode, p.Permits, p.FairQueue = false, false, false
			return p
		}})
	})
}

func TestWithoutAbilities(t *testing.T) {
	over(t, func(b driver.Backend) driver.Backend {
		b = drivertest.Hide(b, drivertest.Hidden{
			Notifier: true, Inspector: true, Forcer: true, Downgrader: true, MultiAcquirer: true, Resizer: true,
		})
		p := b.Properties()
		p.PollInterval = 20 * time.Millisecond
		return drivertest.Intercept(b, drivertest.Hooks{Properties: func() driver.Properties { return p }})
	})
}
