package sqlitefile

import (
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/user"
	"path/filepath"
	"strconv"

	"github.com/go-dlm/dlm/internal/userfile"
)

// fileGroup is the Unix group that shares the file. The zero value means that
// the file is private to its owner.
type fileGroup struct {
	name string
	id   int
}

// SQLite gives its -wal and -shm files the mode of the database, but not its
// group. The setgid bit of the directory supplies that.
const groupDirMode = os.ModeSetgid | 0o770

func lookupGroup(name string) (fileGroup, error) {
	if name == "" {
		return fileGroup{}, nil
	}
	number := name
	if group, err := user.LookupGroup(name); err == nil {
		number = group.Gid
	}
	id, err := strconv.Atoi(number)
	if err != nil || id < 0 {
		return fileGroup{}, fmt.Errorf("unknown group %q; create it, or give its numeric ID", name)
	}
	return fileGroup{name, id}, nil
}

func (g fileGroup) fileMode() os.FileMode {
	if g.name == "" {
		return 0o600
	}
	return 0o660
}

// makeDir creates the file's directory. It never changes an existing one.
func (g fileGroup) makeDir(dir string) error {
	if g.name == "" {
		return userfile.MkdirAll(dir, 0o700)
	}
	dir = filepath.Clean(dir)
	if _, err := os.Stat(dir); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	if err := userfile.MkdirAll(filepath.Dir(dir), 0o755); err != nil {
		return err
	}
	// Rename it into place, so that no process sees it without its group.
	temp, err := os.MkdirTemp(filepath.Dir(dir), ".dlm-")
	if err != nil {
		return err
	}
	defer os.Remove(temp)
	if err := errors.Join(os.Chown(temp, -1, g.id), os.Chmod(temp, groupDirMode)); err != nil {
		return err
	}
	if err := os.Rename(temp, dir); !errors.Is(err, fs.ErrExist) {
		return err
	}
	return nil
}

// checkDir refuses a directory in which members would lock each other out.
func (g fileGroup) checkDir(dir string) error {
	if g.name == "" {
		return nil
	}
	info, err := os.Stat(dir)
	if err != nil {
		return err
	}
	if groupID(info) != g.id || info.Mode()&(groupDirMode|os.ModeSticky) != groupDirMode {
		return fmt.Errorf("directory %s is not shared with group %s; keep the file in a directory of its own, "+
			"made with: install -d -g %s -m 2770 DIRECTORY", dir, g.name, g.name)
	}
	return nil
}

// checkMode refuses a file whose permissions do not match the group setting.
func (g fileGroup) checkMode(path string, file os.FileInfo) error {
	perm := file.Mode().Perm()
	// An empty file may belong to a process that is about to set its mode.
	closedToGroup := perm&0o060 != 0o060 && file.Size() > 0
	switch {
	case perm&0o002 != 0:
		return fmt.Errorf("%s can be written by all other users (mode %#o); run chmod o-w on it", path, perm)
	case g.name == "" && perm&0o020 != 0:
		return fmt.Errorf("%s can be written by other users (mode %#o); to share it, add ?group=NAME to the URL "+
			"(Options.Group in Go)", path, perm)
	case g.name != "" && (groupID(file) != g.id || closedToGroup):
		return fmt.Errorf("%s is not shared with group %s; run chgrp %s and chmod 660 on it and on its -wal and -shm files",
			path, g.name, g.name)
	}
	return nil
}
