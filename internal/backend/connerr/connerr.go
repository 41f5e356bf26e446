// Package connerr classifies the errors of network connections.
package connerr

import (
	"errors"
	"io"
	"syscall"
)

// ClosedByPeer reports whether the server closed a connection, as many do at their connection
// limit. Timing decides whether the dial, a write or a read finds that out.
func ClosedByPeer(err error) bool {
	return errors.Is(err, io.EOF) || errors.Is(err, syscall.ECONNRESET) || errors.Is(err, syscall.EPIPE)
}
