//go:build unix

package userfile

import (
	"io/fs"
	"syscall"
)

// owner returns the user and the group of a file, or 0 if they are unknown.
func owner(file fs.FileInfo) (uid, gid int) {
	st, ok := file.Sys().(*syscall.Stat_t)
	if !ok {
		return 0, 0
	}
	return int(st.Uid), int(st.Gid)
}
