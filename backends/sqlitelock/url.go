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
	if u.Path == "" {
		store.Notes = []driver.Finding{{
			Check: "default file", Server: store.File,
			Detail: "these locks are per Unix user: other users, including root, have their own file; " +
				"to share locks, use sqlite:///PATH?group=NAME",
		}}
	}
	store.Open = func(ctx context.Context) (driver.Backend, error) {
		b, err := newContext(ctx, store.File, opts)
		return storeurl.Adopt(b, err, nil)
	}
	return store, u.Finish()
}
