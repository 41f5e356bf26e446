package servers

import (
	"os"
	"syscall"
)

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

// tempMemoryDir returns a temporary directory in memory, or "" if there is none.
func tempMemoryDir(tb TB) string {
	root := MemoryDir()
	if root == "" {
		return ""
	}
	dir, err := os.MkdirTemp(root, "dlm-servers-")
	if err != nil {
		return ""
	}
	tb.Cleanup(func() {
		if err := os.RemoveAll(dir); err != nil {
			tb.Logf("servers: %v", err)
		}
	})
	return dir
}
