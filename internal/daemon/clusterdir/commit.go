package clusterdir

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"slices"
	"time"
)

const (
	// journalFile lists the renames of a commit, so that they can be finished after a crash.
	journalFile  = ".journal"
	stagedSuffix = ".staged"
)

// change is the new content of one file.
type change struct {
	name      string
	data      []byte // nil removes the file
	mustBeNew bool
}

// step is a change whose content is on disk beside its file.
type step struct {
	Name   string `json:"name"`
	Remove bool   `json:"remove,omitempty"`

	path     string
	data     []byte
	previous []byte
	info     fs.FileInfo // of the previous version, or nil
}

// commit is a set of changes on its way to the disk.
type commit struct {
	dir     Dir
	backup  string
	steps   []step
	created []string // files and directories, parents first
}

// commit applies all changes or none, and returns the directory with the previous
// versions. Each file changes by one rename, so a node never reads a part of one.
func (d Dir) commit(changes []change, rename func(from, to string) error) (backup string, err error) {
	c := &commit{dir: d}
	if err := c.stageAll(changes); err != nil {
		c.discard()
		return "", err
	}
	for i, s := range c.steps {
		if err := s.apply(rename); err != nil {
			return "", errors.Join(err, c.rollBack(c.steps[:i]))
		}
	}
	return c.backup, d.closeJournal(c.steps)
}

func (c *commit) stageAll(changes []change) error {
	for _, change := range changes {
		if err := c.stage(change); err != nil {
			return err
		}
	}
	journal, err := json.Marshal(c.steps)
	if err != nil {
		return err
	}
	path := c.dir.path(journalFile)
	if err := c.write(path+stagedSuffix, journal, nil); err != nil {
		return err
	}
	for _, created := range c.created {
		syncDir(filepath.Dir(created))
	}
	defer syncDir(string(c.dir))
	return os.Rename(path+stagedSuffix, path)
}

func (c *commit) stage(change change) (err error) {
	s := step{Name: change.name, Remove: change.data == nil, data: change.data}
	s.path = c.dir.target(s)
	if _, err := os.Lstat(s.path); err == nil && change.mustBeNew {
		return invalidf("%s already exists; nothing was changed", c.dir.path(s.Name))
	}
	if i := slices.IndexFunc(c.steps, func(other step) bool { return other.path == s.path }); i >= 0 {
		if !bytes.Equal(c.steps[i].data, s.data) {
			return invalidf("%s and %s are links to one file, but must differ", c.dir.path(c.steps[i].Name), c.dir.path(s.Name))
		}
		return nil
	}
	if s.info, err = os.Stat(s.path); err == nil {
		err = c.keepPrevious(&s)
	} else if errors.Is(err, fs.ErrNotExist) {
		err = nil
	}
	if err == nil && !s.Remove {
		err = c.write(s.path+stagedSuffix, s.data, s.info)
	}
	c.steps = append(c.steps, s)
	return err
}

// target follows links for a write, so that nodes can share one clients file.
func (d Dir) target(s step) string {
	path, err := filepath.EvalSymlinks(d.path(s.Name))
	if err != nil || s.Remove {
		return d.path(s.Name)
	}
	return path
}

func (c *commit) keepPrevious(s *step) (err error) {
	if !s.info.Mode().IsRegular() {
		return invalidf("%s is not a regular file", s.path)
	}
	if s.previous, err = os.ReadFile(s.path); err != nil {
		return err
	}
	if c.backup == "" {
		stamp := c.dir.path(backupDir, time.Now().UTC().Format("20060102T150405Z"))
		c.backup = stamp
		for n := 2; exists(c.backup); n++ {
			c.backup = fmt.Sprintf("%s-%d", stamp, n)
		}
	}
	return c.write(filepath.Join(c.backup, s.Name), s.previous, nil)
}

func exists(path string) bool {
	_, err := os.Lstat(path)
	return err == nil
}

func (c *commit) write(path string, data []byte, like fs.FileInfo) error {
	if err := c.mkdirAll(filepath.Dir(path)); err != nil {
		return err
	}
	c.created = append(c.created, path)
	return writeFile(path, data, like)
}

func (c *commit) mkdirAll(dir string) error {
	if exists(dir) || dir == filepath.Dir(dir) {
		return nil
	}
	if err := c.mkdirAll(filepath.Dir(dir)); err != nil {
		return err
	}
	if err := os.Mkdir(dir, 0o700); err != nil {
		return err
	}
	c.created = append(c.created, dir)
	return os.Chmod(dir, 0o700)
}

// writeFile creates a file whose mode does not depend on the umask. It takes over the
// owner and mode of the file that it will replace, as a running node must still read
// it, but a secret loses the permissions that everybody had, for its group too.
func writeFile(path string, data []byte, like fs.FileInfo) error {
	mode := fs.FileMode(0o644)
	if isSecret(path) {
		mode = 0o600
	}
	_ = os.Remove(path) // left by a crash; a failure shows below
	f, err := os.OpenFile(path, os.O_WRONLY|os.O_CREATE|os.O_EXCL, 0o600)
	if err != nil {
		return err
	}
	if like != nil && copyOwner(f, like) == nil {
		mode = like.Mode().Perm()
		if others := mode & 0o007; isSecret(path) {
			mode &^= others | others<<3
		}
	}
	_, err = f.Write(data)
	return errors.Join(err, f.Chmod(mode), f.Sync(), f.Close())
}

func isSecret(path string) bool {
	if filepath.Ext(path) == stagedSuffix {
		path = path[:len(path)-len(stagedSuffix)]
	}
	return !slices.Contains([]string{".crt", ".yaml", ".json"}, filepath.Ext(path))
}

// syncDir is best effort, because some file systems refuse it.
func syncDir(dir string) {
	if f, err := os.Open(dir); err == nil {
		_ = f.Sync()
		f.Close()
	}
}

func (s step) apply(rename func(from, to string) error) error {
	if !s.Remove {
		return rename(s.path+stagedSuffix, s.path)
	}
	if err := os.Remove(s.path); !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	return nil
}

// discard removes what the commit has created.
func (c *commit) discard() {
	for _, path := range slices.Backward(c.created) {
		_ = os.Remove(path) // a staged file may have been renamed
	}
}

// rollBack undoes steps. It stages each again, so the journal stays valid until the end.
func (c *commit) rollBack(done []step) error {
	for _, s := range slices.Backward(done) {
		var err error
		if !s.Remove {
			err = writeFile(s.path+stagedSuffix, s.data, s.info)
		}
		if undo := s.path + ".undo"; err == nil && s.info != nil {
			if err = writeFile(undo, s.previous, s.info); err == nil {
				err = os.Rename(undo, s.path)
			}
		} else if err == nil && !s.Remove {
			err = os.Remove(s.path)
		}
		if err != nil {
			return fmt.Errorf("cannot undo the change, so the next command will finish it: %w", err)
		}
	}
	if err := os.Remove(c.dir.path(journalFile)); err != nil {
		return err
	}
	c.discard()
	return nil
}

func (d Dir) closeJournal(steps []step) error {
	for _, s := range steps {
		syncDir(filepath.Dir(s.path))
	}
	defer syncDir(string(d))
	return os.Remove(d.path(journalFile))
}

// finishJournal completes a commit that was interrupted, if there is one.
func (d Dir) finishJournal() (finished bool, err error) {
	data, err := os.ReadFile(d.path(journalFile))
	if errors.Is(err, fs.ErrNotExist) {
		return false, nil
	}
	var steps []step
	if err == nil {
		err = json.Unmarshal(data, &steps)
	}
	if err != nil {
		return false, err
	}
	for i := range steps {
		s := &steps[i]
		if s.path = d.target(*s); s.Remove || exists(s.path+stagedSuffix) {
			if err := s.apply(os.Rename); err != nil {
				return false, err
			}
		}
	}
	return true, d.closeJournal(steps)
}
