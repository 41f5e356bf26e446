package reload

import (
	"os"
	"path/filepath"
	"strings"
)

// ReadOnce reports whether a path must not be read a second time. A pipe or a terminal
// would block, and a descriptor's number can be reused for another file.
func ReadOnce(path string) bool {
	clean := filepath.Clean(path)
	if clean == "/dev/stdin" || strings.HasPrefix(clean, "/dev/fd/") || strings.HasPrefix(clean, "/proc/") && strings.Contains(clean, "/fd/") {
		return true
	}
	info, err := os.Stat(path)
	return err == nil && !info.Mode().IsRegular() && !info.IsDir() && clean != os.DevNull
}

// pin returns the absolute form of a path, or "" if it must not be read again.
func pin(path string) string {
	if !filepath.IsAbs(path) {
		dir, err := os.Getwd()
		if err != nil {
			return ""
		}
		path = dir + string(filepath.Separator) + path // cleaning would misread ".." after a symbolic link
	}
	if ReadOnce(path) {
		return ""
	}
	return path
}

// ReadIfPossible is a [Spec.Read] for files that a library reads and reports on itself.
// It takes a missing or unreadable file for an empty one.
func ReadIfPossible(path string) ([]byte, error) {
	content, _ := os.ReadFile(path)
	return content, nil
}
