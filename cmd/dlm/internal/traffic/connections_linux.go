package traffic

import (
	"os"
	"strconv"

	"golang.org/x/sys/unix"
)

// Connections returns the TCP connections that this process has opened.
func Connections() (conns []Conn) {
	entries, _ := os.ReadDir("/proc/self/fd") // without /proc, a slow server counts as dead
	for _, entry := range entries {
		fd, err := strconv.Atoi(entry.Name())
		if err != nil || isInherited(fd) {
			continue
		}
		info, err := unix.GetsockoptTCPInfo(fd, unix.IPPROTO_TCP, unix.TCP_INFO)
		var stat unix.Stat_t
		if err == nil && unix.Fstat(fd, &stat) == nil {
			conns = append(conns, Conn{ID: stat.Ino, Received: info.Bytes_received})
		}
	}
	return conns
}

// isInherited relies on Go setting close-on-exec for every descriptor that it opens.
func isInherited(fd int) bool {
	flags, err := unix.FcntlInt(uintptr(fd), unix.F_GETFD, 0)
	return err != nil || flags&unix.FD_CLOEXEC == 0
}
