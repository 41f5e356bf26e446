package servers

import "syscall"

// MemoryDir returns /dev/shm, or "" if that is missing or as small as in a
// default container.
func MemoryDir() string {
	const dir = "/dev/shm"
	var fs syscall.Statfs_t
	if syscall.Statfs(dir, &fs) != nil || fs.Bavail*uint64(fs.Bsize) < 1<<30 {
		return ""
	}
	return dir
}
