// Package userfile creates directories and files. What root creates in another user's
// directory is given to that user.
//
// Root often runs with a user's HOME, as after su or sudo -E. If it owned ~/.local
// afterwards, the user's own runs would fail, and so would other programs.
package userfile

import (
	"errors"
	"io/fs"
	"os"
	"path/filepath"
)

// MkdirAll is like [os.MkdirAll].
func MkdirAll(path string, perm os.FileMode) error {
	path = filepath.Clean(path)
	_, err := os.Stat(path)
	if os.Geteuid() != 0 || !errors.Is(err, fs.ErrNotExist) || path == filepath.Dir(path) {
		return os.MkdirAll(path, perm)
	}
	if err := MkdirAll(filepath.Dir(path), perm); err != nil {
		return err
	}
	dir, err := create(path, func(parent *os.Root, name string) (*os.File, error) {
		if err := parent.Mkdir(name, perm); err != nil {
			return nil, err
		}
		return parent.Open(name + "/.") // only a directory, if the user has replaced it meanwhile
	})
	if err != nil {
		return os.MkdirAll(path, perm) // another process was faster, or else this names the cause
	}
	return dir.Close()
}

// Create opens a new file for writing. It fails with [fs.ErrExist] if the path exists.
func Create(path string, perm os.FileMode) (*os.File, error) {
	const flags = os.O_WRONLY | os.O_CREATE | os.O_EXCL
	if os.Geteuid() != 0 {
		return os.OpenFile(path, flags, perm)
	}
	return create(path, func(parent *os.Root, name string) (*os.File, error) {
		return parent.OpenFile(name, flags, perm)
	})
}

// create calls open with the directory of path, and gives the result to that directory's
// owner. It works on descriptors, so the owner cannot redirect it with a symbolic link.
func create(path string, open func(parent *os.Root, name string) (*os.File, error)) (*os.File, error) {
	parent, err := os.OpenRoot(filepath.Dir(path))
	if err != nil {
		return nil, err
	}
	defer parent.Close()
	info, err := parent.Stat(".")
	if err != nil {
		return nil, err
	}
	f, err := open(parent, filepath.Base(path))
	if err != nil {
		return nil, err
	}
	if uid, gid := owner(info); uid > 0 {
		_ = f.Chown(uid, gid) // root can use it anyway, and some file systems have no owners
	}
	return f, nil
}
