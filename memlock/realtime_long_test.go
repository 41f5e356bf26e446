//go:build long

package memlock_test

import (
	"testing"
	"time"

	"github.com/go-dlm/dlm/driver/drivertest"
)

func TestConformanceInRealTime(t *testing.T) {
	drivertest.Run(t, func(t *testing.T) *drivertest.Harness {
		h := harness(t)
		h.Unit = 400 * time.Millisecond
		return h
	})
}
