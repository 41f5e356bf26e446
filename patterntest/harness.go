package patterntest

import (
	"context"
	"testing"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/driver/drivertest"
	"github.com/go-dlm/dlm/memlock"
)

// Over returns the Config for testing a backend with its [drivertest.Harness]. It
// leaves out the cases that test only package dlm, unless the build tag "long" is set.
func Over(harness func(tb testing.TB) *drivertest.Harness) *Config {
	return &Config{overBackend: true, Open: func(tb testing.TB) func(*dlm.LockConfig) dlm.OptionsManager {
		h := harness(tb)
		return func(cfg *dlm.LockConfig) dlm.OptionsManager {
			m, err := dlm.NewManager(h.Open(tb), cfg)
			if err != nil {
				tb.Fatal(err)
			}
			tb.Cleanup(func() {
				if err := m.Close(context.Background()); err != nil {
					tb.Error(err)
				}
			})
			return m
		}
	}}
}

// Memory returns a Config that runs all cases on in-memory stores. If wrap is not
// nil, it is applied to each backend.
func Memory(opts *memlock.Options, wrap func(driver.Backend) driver.Backend) *Config {
	cfg := Over(func(testing.TB) *drivertest.Harness {
		store := memlock.NewStore()
		return &drivertest.Harness{Open: func(tb testing.TB) driver.Backend {
			b, err := memlock.New(store, opts)
			if err != nil {
				tb.Fatal(err)
			}
			if wrap == nil {
				return b
			}
			return wrap(b)
		}}
	})
	cfg.overBackend = false
	return cfg
}

// Through returns a Config that applies wrap to each manager, and runs all cases.
func (c *Config) Through(wrap func(tb testing.TB, m dlm.OptionsManager) dlm.OptionsManager) *Config {
	return &Config{Open: func(tb testing.TB) func(*dlm.LockConfig) dlm.OptionsManager {
		newManager := c.Open(tb)
		return func(cfg *dlm.LockConfig) dlm.OptionsManager { return wrap(tb, newManager(cfg)) }
	}}
}
