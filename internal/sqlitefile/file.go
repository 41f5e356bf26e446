// Package sqlitefile locates, creates and checks the SQLite files of locks and journals.
package sqlitefile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"github.com/go-dlm/dlm/internal/userfile"
)

// creating is held while a new file is open other than through SQLite: to
// close any descriptor of a file drops the locks that this process has on it.
var creating sync.Mutex

// maxPath is the longest path that SQLite opens, less the ending of a journal.
const maxPath = 500

// Prepare makes sure that the path names a file that is safe to write,
// and creates it if it is missing. It returns the path that does not depend on
// the working directory or on links between directories.
func Prepare(path string, groupName string) (string, os.FileInfo, error) {
	group, err := lookupGroup(groupName)
	switch {
	case err != nil:
		return "", nil, err
	case path == "":
		return "", nil, errors.New("the path is empty")
	case strings.ContainsRune(path, 0):
		return "", nil, errors.New("the path contains a zero byte")
	case os.IsPathSeparator(path[len(path)-1]):
		return "", nil, fmt.Errorf("%s names a directory, not a file", path)
	}
	full, err := filepath.Abs(path)
	if err != nil {
		return "", nil, fmt.Errorf("%s: %w", path, err)
	}
	dir, name := filepath.Split(full)
	if name == "" {
		return "", nil, fmt.Errorf("%s names a directory, not a file", path)
	}
	if len(full) > maxPath {
		return "", nil, fmt.Errorf("%s: the path is longer than %d bytes", path, maxPath)
	}
	if err := group.makeDir(dir); err != nil {
		return "", nil, fmt.Errorf("cannot make the directory of %s: %w", path, err)
	}
	if dir, err = filepath.EvalSymlinks(dir); err != nil {
		return "", nil, fmt.Errorf("cannot find the directory of %s: %w", path, err)
	}
	if err := checkParentSteps(path, dir); err != nil {
		return "", nil, err
	}
	if err := checkFolder(dir); err != nil {
		return "", nil, err
	}
	if err := group.checkDir(dir); err != nil {
		return "", nil, err
	}
	full = filepath.Join(dir, name)
	if err := create(full, group.fileMode()); err != nil {
		return "", nil, err
	}
	file, err := os.Lstat(full)
	if err != nil {
		return "", nil, err
	}
	if err := checkFile(full, file, group); err != nil {
		return "", nil, err
	}
	return full, file, nil
}

// checkParentSteps refuses a path in which ".." follows a symbolic link, also one in the
// working directory. filepath.Abs has removed the ".." to give dir. The system would follow
// the link first, so a process that names the same file by another path would use another.
func checkParentSteps(path, dir string) error {
	written, _ := filepath.Split(path)
	if !slices.Contains(strings.Split(filepath.ToSlash(written), "/"), "..") {
		return nil
	}
	bySystem, systemErr := os.Stat(written)
	byName, nameErr := os.Stat(dir)
	if systemErr == nil && nameErr == nil && !os.SameFile(bySystem, byName) {
		return fmt.Errorf(`%s is ambiguous, because ".." follows a symbolic link; write the path without ".."`, path)
	}
	return nil
}

// create makes an empty file with the given mode, unless there is one.
func create(path string, mode os.FileMode) error {
	if _, err := os.Lstat(path); !errors.Is(err, fs.ErrNotExist) {
		return nil // what it is, is looked at later
	}
	creating.Lock()
	defer creating.Unlock()
	f, err := userfile.Create(path, mode)
	if errors.Is(err, fs.ErrExist) {
		return nil
	}
	if err != nil {
		return fmt.Errorf("cannot create the file: %w", err)
	}
	// A power failure must not take the name away again once tokens have
	// been given out.
	err = errors.Join(f.Chmod(mode), f.Sync(), f.Close(), syncFolder(filepath.Dir(path)))
	if err != nil {
		return fmt.Errorf("cannot create %s: %w", path, err)
	}
	return nil
}

func syncFolder(path string) error {
	dir, err := os.Open(path)
	if err != nil {
		return err
	}
	return errors.Join(dir.Sync(), dir.Close())
}

// checkFolder refuses directories where the file would not be safe.
func checkFolder(dir string) error {
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}
	if info.Mode().Perm()&0o002 != 0 && info.Mode()&os.ModeSticky == 0 {
		return fmt.Errorf("directory %s can be written by everybody, who could replace the file", dir)
	}
	kind, err := remote(dir)
	if err != nil {
		return fmt.Errorf("%s: %w", dir, err)
	}
	if kind != "" {
		return &RemoteError{dir, kind}
	}
	if err := writable(dir); err != nil {
		return fmt.Errorf("directory %s: %w", dir, err)
	}
	return nil
}

// checkFile refuses what is not a plain file of our own.
func checkFile(path string, file os.FileInfo, group fileGroup) error {
	switch mode := file.Mode(); {
	case mode.IsDir():
		return fmt.Errorf("%s is a directory", path)
	case mode&os.ModeSymlink != 0:
		return fmt.Errorf("%s is a symbolic link; name the file itself", path)
	case !mode.IsRegular():
		return fmt.Errorf("%s is not a plain file", path)
	case links(file) > 1:
		return fmt.Errorf("%s has %d names, and SQLite's log would depend on which is used", path, links(file))
	case isMountPoint(path):
		return fmt.Errorf("%s is mounted without its directory, so processes outside the mount would use another log "+
			"and not see these writes; mount the directory", path)
	}
	if err := group.checkMode(path, file); err != nil {
		return err
	}
	if err := writable(path); err != nil {
		return fmt.Errorf("%s: %w", path, err)
	}
	return nil
}

// RemoteError reports a directory on a network file system.
type RemoteError struct{ Dir, Kind string }

func (e *RemoteError) Error() string {
	return e.Dir + " is on a file system of type " + e.Kind + ", which other machines may share"
}
