//go:build !no_postgres

package main

import (
	"errors"

	"github.com/go-dlm/dlm/backends/pglock"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	_ "github.com/go-dlm/dlm/history/pgjournal"
)

func init() {
	failure.RegisterStoreFault(func(err error) bool { return errors.As(err, new(*pglock.ServerError)) })
	urlHelp["postgres"] = `  postgres://[USER[:PASSWORD]@]HOST[:PORT],.../DATABASE
  host=HOST dbname=DATABASE ...
      Parameters: schema, prefix, create_schema, mode (table or advisory),
      liveness_window, keep_tokens, poll_interval, session_timeout, and those
      of pgx, such as sslmode. Environment: PGHOST, PGPASSWORD and other PG*.`
}
