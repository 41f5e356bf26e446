//go:build !no_sqlite

package main

import (
	_ "github.com/go-dlm/dlm/backends/sqlitelock"
	_ "github.com/go-dlm/dlm/history/sqlitejournal"
)

func init() {
	urlHelp["sqlite"] = `  sqlite:///PATH, or a plain path
      A file on this machine. The default is per Unix user:
      $XDG_STATE_HOME/dlm/locks.db, or ~/.local/state/dlm/locks.db.
      Parameters: group (share the file with a Unix group), liveness_window.`
}
