//go:build !no_zk

package main

import (
	"errors"

	"github.com/go-dlm/dlm/backends/zklock"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
)

func init() {
	failure.RegisterStoreFault(func(err error) bool { return errors.As(err, new(*zklock.ServerError)) })
	urlHelp["zk"] = `  zk://[USER:PASSWORD@]HOST[:PORT],...[/CHROOT]         zks:// for TLS
      Parameters: root, session_timeout.
      Environment: DLM_ZK_USER, DLM_ZK_PASSWORD.`
}
