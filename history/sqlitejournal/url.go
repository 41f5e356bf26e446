// Package sqlitejournal keeps the history of locks in a SQLite file, which any number of
// processes on one host can share. Import it for its URL scheme:
//
//	import _ "github.com/go-dlm/dlm/history/sqlitejournal"
//
//	recorder, err := history.Open("sqlite:///var/lib/app/history.db", nil)
//
// Besides max_age, max_size and rate, the URL takes group, the Unix group that shares the
// file, and min_free, the free disk space below which the file does not grow. Without a path,
// the file is history.db next to the default SQLite store.
package sqlitejournal

import (
	"context"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/history/internal/sqljournal"
	"github.com/go-dlm/dlm/internal/sqlitefile"
)

func init() { history.Register(parseURL, "sqlite") }

// config is a parsed URL.
type config struct {
	path, group string
	minFree     int64 // 0 for the default
	retention   sqljournal.Retention
}

func parseURL(text string, env dlmurl.Env) (*history.Location, error) {
	u, err := sqlitefile.ParseURL(text, env, "history.db")
	if err != nil {
		return nil, err
	}
	c := &config{path: u.File, group: u.Group, minFree: sqljournal.TakeSize(u.URL, "min_free")}
	loc := &history.Location{Name: "sqlite", File: u.File, Open: c.open}
	c.retention, loc.Rate = sqljournal.TakeParams(u.URL)
	return loc, u.Finish()
}

func (c *config) open(ctx context.Context, access history.Access) (history.Journal, error) {
	if access == history.ReadWrite {
		return c.openWriter(ctx)
	}
	r := &reader{path: c.path}
	if err := r.read(ctx, func(*sqljournal.Journal) error { return nil }); err != nil {
		return nil, err
	}
	return r, nil
}
