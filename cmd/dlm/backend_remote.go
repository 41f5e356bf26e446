//go:build !no_remote

package main

import (
	"errors"

	"github.com/go-dlm/dlm/backends/remotelock"
	"github.com/go-dlm/dlm/cmd/dlm/internal/failure"
)

func init() {
	failure.RegisterBusy(func(err error) bool { return errors.Is(err, remotelock.ErrRateLimited) })
	urlHelp["dlm"] = `  dlm://HOST[:PORT],...[/PATH]                          dlms:// for TLS
      Nodes of dlm serve. A host may be an SRV name: _dlm._tcp.example.com.
      PATH is that of a reverse proxy, not a prefix for keys.
      Parameters: token, token_file, timeout.
      Environment: DLM_AUTH_TOKEN.`
}
