package keeper

import (
	"net"
	"os"
	"path/filepath"
)

const (
	socketName = "keeper"
	// maxTempDir leaves room for the rest of a socket's path, which has at most 103 bytes on macOS.
	maxTempDir = 70
)

// Listen creates a socket that only this user can reach. Closing the listener leaves the
// file in place; see [Remove].
func Listen() (*net.UnixListener, error) {
	parent := os.TempDir()
	if len(parent) > maxTempDir || !filepath.IsAbs(parent) {
		parent = "/tmp"
	}
	dir, err := os.MkdirTemp(parent, "dlm-")
	if err != nil {
		return nil, err
	}
	listener, err := net.ListenUnix("unix", &net.UnixAddr{Name: filepath.Join(dir, socketName)})
	if err != nil {
		_ = os.Remove(dir) // err says more
		return nil, err
	}
	listener.SetUnlinkOnClose(false)
	return listener, nil
}

// Remove deletes a socket of [Listen] and its directory. Call it once the lock is gone from
// the store. Until then, a socket that nobody listens on shows that renewals have ended.
func Remove(socket string) {
	info, err := os.Lstat(socket)
	if err == nil && info.Mode().Type() == os.ModeSocket && filepath.Base(socket) == socketName && os.Remove(socket) == nil {
		_ = os.Remove(filepath.Dir(socket)) // an empty directory does no harm
	}
}
