//go:build !no_consul

package main

import (
	"errors"

	"github.com/go-dlm/dlm/backends/consullock"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
)

func init() {
	failure.RegisterStoreFault(func(err error) bool { return errors.As(err, new(*consullock.ServerError)) })
	urlHelp["consul"] = `  consul://[:TOKEN@]HOST[:PORT],...[/PREFIX]            consuls:// for TLS
      Parameters: dc, min_session, waiter_ttl, lock_delay, socket, token_file.
      Environment: DLM_CONSUL_TOKEN, CONSUL_*.`
}
