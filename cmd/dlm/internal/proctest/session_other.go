//go:build unix && !linux

package proctest

import "syscall"

func dieWithTest(*syscall.SysProcAttr) {}

// killSession kills the group of the session's leader. A supervisor then kills the rest.
func killSession(session int) { _ = syscall.Kill(-session, syscall.SIGKILL) }
