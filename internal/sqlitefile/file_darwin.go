package sqlitefile

import "golang.org/x/sys/unix"

// remote names the type of a folder's file system if other machines may share
// it.
func remote(dir string) (string, error) {
	var st unix.Statfs_t
	if err := unix.Statfs(dir, &st); err != nil {
		return "", err
	}
	if st.Flags&unix.MNT_LOCAL != 0 {
		return "", nil
	}
	return unix.ByteSliceToString(st.Fstypename[:]), nil
}

// isMountPoint is false, because macOS mounts only directories.
func isMountPoint(string) bool { return false }
