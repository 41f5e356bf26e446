package drivertest

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"github.com/go-dlm/dlm/driver"
)

// countUnchecked returns a function that counts the checks that the test reported as not made.
func countUnchecked(t *testing.T) func() int {
	path := filepath.Join(t.TempDir(), "unchecked")
	t.Setenv("DLM_TEST_UNCHECKED", path)
	return func() int {
		lines, _ := os.ReadFile(path) // it exists only after a report
		return strings.Count(string(lines), t.Name())
	}
}

// delayedIf returns a harness whose acquisitions outlast a short lease whenever slow says so.
func delayedIf(t *testing.T, slow func(driver.Request) bool) *Harness {
	return overMemory(t, func(b driver.Backend) driver.Backend {
		return Intercept(b, Hooks{Acquire: func(ctx context.Context, req driver.Request) (driver.Lease, error) {
			if slow(req) {
				time.Sleep(3 * time.Second)
			}
			return b.Acquire(ctx, req)
		}})
	})
}

func TestUncheckedRunIsRepeatedAndThenCounted(t *testing.T) {
	for name, run := range map[string]func(t *testing.T, slowRuns int) (runs int){
		"case": func(t *testing.T, slowRuns int) (runs int) {
			c := only("Backend/RepeatedAcquireReturnsTheGrant")[0]
			c.repeatUntilChecked(t, maxRuns, func(t *testing.T) (unchecked string) {
				runs++
				synctest.Test(t, func(t *testing.T) {
					unchecked = c.test(t, delayedIf(t, func(req driver.Request) bool { return req.Enqueue && runs <= slowRuns }))
				})
				return unchecked
			})
			return runs
		},
		"operations": func(t *testing.T, slowRuns int) (runs int) {
			synctest.Test(t, func(t *testing.T) {
				h := delayedIf(t, func(req driver.Request) bool {
					if req.Owner != "o1" {
						return false
					}
					runs++
					return runs <= slowRuns
				})
				if err := operate(t, h, []byte{0, 0, 1, 0, 1, 1, 0, 2, 1}); err != nil {
					t.Error(err)
				}
			})
			return runs
		},
	} {
		for slowRuns, want := range []struct{ runs, unchecked int }{{1, 0}, {2, 0}, {3, 0}, {3, 1}} {
			t.Run(fmt.Sprint(name, "/", slowRuns), func(t *testing.T) {
				unchecked := countUnchecked(t)
				runs := run(t, slowRuns)
				if runs != want.runs || unchecked() != want.unchecked {
					t.Errorf("%d runs and %d reports, want %+v", runs, unchecked(), want)
				}
			})
		}
	}
}
