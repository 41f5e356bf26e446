package sqlitelock

import (
	"context"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/sqlitefile"
	"github.com/go-dlm/dlm/internal/storeurl"
)

func init() { dlmurl.Register(parseURL, "sqlite") }

func parseURL(text string, env dlmurl.Env) (*dlmurl.Store, error) {
	u, err := sqlitefile.ParseURL(text, env, "locks.db")
	if err != nil {
		return nil, err
	}
	opts := &Options{
		LivenessWindow: u.Duration("liveness_window", minLivenessWindow, maxLivenessWindow),
		Group:          u.Group,
		TokenOffset:    u.TokenOffset(),
	}
	store := &dlmurl.Store{Name: "sqlite", File: u.File}
	store.Open = func(ctx context.Context) (driver.Backend, error) {
		b, err := newContext(ctx, store.File, opts)
		return storeurl.Adopt(b, err, nil)
	}
	if u.Path == "" {
		describeDefault(store, env)
	}
	return store, u.Finish()
}
