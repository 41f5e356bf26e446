//go:build !linux

package advisory

import (
	"net"
	"time"
)

// setUserTimeout does nothing here. The heartbeat detects a dead connection.
func setUserTimeout(*net.TCPConn, time.Duration) {}
