//go:build !no_mysql

package main

import (
	"errors"

	"github.com/go-dlm/dlm/backends/mysqllock"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
	_ "github.com/go-dlm/dlm/history/mysqljournal"
)

func init() {
	failure.RegisterStoreFault(func(err error) bool { return errors.As(err, new(*mysqllock.ServerError)) })
	urlHelp["mysql"] = `  mysql://[USER[:PASSWORD]@]HOST[:PORT]/DATABASE        or mariadb://
  USER:PASSWORD@tcp(HOST:PORT)/DATABASE
      Parameters: table, prefix, create_schema, tls, socket, liveness_window,
      poll_interval, server_clock, clock_skew, allow_multi_primary,
      pool_max_conns, and those of go-sql-driver, such as timeout.
      Environment: DLM_MYSQL_USER, DLM_MYSQL_PASSWORD.`
}
