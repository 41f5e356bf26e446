//go:build !no_etcd

package main

import (
	"errors"

	"github.com/go-dlm/dlm/backends/etcdlock"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
)

func init() {
	failure.RegisterStoreFault(func(err error) bool { return errors.As(err, new(*etcdlock.ServerError)) })
	urlHelp["etcd"] = `  etcd://[USER:PASSWORD@]HOST[:PORT],...[/PREFIX]       etcds:// for TLS
      Parameters: waiter_ttl, socket.
      Environment: DLM_ETCD_USER, DLM_ETCD_PASSWORD, ETCDCTL_*.`
}
