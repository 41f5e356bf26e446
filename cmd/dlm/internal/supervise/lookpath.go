//go:build unix

package supervise

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
	"strings"
	"syscall"

	"golang.org/x/sys/unix"
)

// defaultPath is what execvp(3) searches when PATH is not set.
const defaultPath = "/bin:/usr/bin"

// LookPath finds the file of a command as execvp(3) and shells do: a name with
// a slash is a path, any other is looked for in the directories of PATH, an
// empty one meaning the working directory. The error matches [fs.ErrNotExist],
// or [fs.ErrPermission] if there is only a file that cannot be executed.
func LookPath(name string) (string, error) {
	if strings.Contains(name, "/") {
		return name, executable(name)
	}
	if name == "" {
		return "", syscall.ENOENT
	}
	var found error = syscall.ENOENT
	search, set := os.LookupEnv("PATH")
	if !set {
		search = defaultPath
	}
	for _, dir := range filepath.SplitList(search) {
		path := filepath.Join(dir, name)
		if !strings.Contains(path, "/") {
			path = "./" + path
		}
		err := executable(path)
		if err == nil {
			return path, nil
		}
		if errors.Is(err, fs.ErrPermission) {
			found = err
		}
	}
	return "", found
}

// IsScript reports whether a file can be given to the shell. Like shells, it
// treats a NUL byte in the first line as the mark of a binary.
func IsScript(path string) bool {
	f, err := os.Open(path)
	if err != nil {
		return false
	}
	defer f.Close()
	head := make([]byte, 256)
	n, _ := f.Read(head) // an empty file is a valid script
	line, _, _ := strings.Cut(string(head[:n]), "\n")
	return !strings.ContainsRune(line, 0)
}

// executable returns nil if the file can be executed.
func executable(path string) error {
	info, err := os.Stat(path)
	switch {
	case errors.Is(err, syscall.ENOTDIR):
		return syscall.ENOENT
	case err != nil:
		return err
	case info.IsDir():
		return syscall.EACCES
	}
	err = unix.Faccessat(unix.AT_FDCWD, path, unix.X_OK, unix.AT_EACCESS)
	if errors.Is(err, syscall.ENOSYS) || errors.Is(err, syscall.EPERM) {
		// An old kernel, or a container that forbids the call: the start
		// itself will tell.
		return nil
	}
	return err
}
