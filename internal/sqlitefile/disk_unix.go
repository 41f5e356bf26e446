//go:build linux || darwin

package sqlitefile

import "golang.org/x/sys/unix"

// DiskSpace returns the available and total bytes of a directory's file system. The total
// is 0 if the file system reports no size.
func DiskSpace(dir string) (free, total int64, err error) {
	var st unix.Statfs_t
	err = unix.Statfs(dir, &st)
	return int64(st.Bavail * uint64(st.Bsize)), int64(st.Blocks * uint64(st.Bsize)), err
}
