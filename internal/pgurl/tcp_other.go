//go:build !linux

package pgurl

import (
	"net"
	"time"
)

// SetUserTimeout has an effect only on Linux.
func SetUserTimeout(*net.TCPConn, time.Duration) {}
