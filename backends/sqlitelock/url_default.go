package sqlitelock

import (
	"context"
	"log/slog"
	"strings"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/sqlitefile"
)

const (
	splitRisk = "this user has another default file, because XDG_STATE_HOME or HOME differs between processes; " +
		"locks in the two files do not exclude each other"
	splitFix = "give all processes the same path, as in DLM_BACKEND; or delete the other file if nothing uses it"
)

// describeDefault adds the notes and the warning of a URL without a path.
func describeDefault(store *dlmurl.Store, env dlmurl.Env) {
	file := sqlitefile.NewDefault(store.File, env)
	store.Notes = []driver.Finding{{
		Check: "default file", Server: store.File,
		Detail: "these locks are per Unix user: other users, including root, have their own file; " +
			"to share locks, use sqlite:///PATH?group=NAME",
	}}
	for _, other := range file.Others() {
		store.Notes = append(store.Notes, driver.Finding{
			Check: "other file", Severity: driver.SeverityWarning, Server: other, Detail: splitRisk, Fix: splitFix,
		})
	}
	open := store.Open
	store.Open = func(ctx context.Context) (driver.Backend, error) {
		b, err := open(ctx)
		if err != nil {
			return nil, err
		}
		// In this order, at least one of two processes that start together sees the other.
		file.Announce()
		if others := file.Others(); len(others) > 0 {
			slog.WarnContext(ctx, "sqlitelock: "+splitRisk, "file", store.File, "other", strings.Join(others, ","), "fix", splitFix)
		}
		return b, nil
	}
}
