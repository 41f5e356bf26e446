package fence

import (
	"bytes"
	"context"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"time"

	"github.com/go-dlm/dlm/internal/pace"
)

// What stands beside a guarded file: its record, a lock file, and what is written
// before it takes the place of either of the others.
const (
	recordSuffix = ".fence"
	lockSuffix   = ".fence.lock"
	tempSuffix   = ".fence.tmp"
)

// The pauses between two tries to lock a file.
const (
	minFilePause = time.Millisecond
	maxFilePause = 20 * time.Millisecond
)

// WriteFile atomically replaces a file's contents, unless a higher token has been
// accepted for the file. It is safe for concurrent use by the goroutines and
// processes of one machine. perm applies to a new file, as in [os.WriteFile]. An
// existing file keeps its permissions, and the writer becomes its owner.
//
// WriteFile keeps two more files. PATH.fence holds the highest accepted token and
// has the file's permissions. PATH.fence.lock is created with perm and locked with
// flock during a write; anyone who can open it can block writers. Move all three
// together, and do not delete them while a stale holder may exist.
//
// The token is synced to disk before the data. A crash therefore leaves the old or
// the new contents, and never new contents without their token. If WriteFile fails
// after the check, the token may be recorded. If only the final sync of the
// directory fails, the new contents are visible but may not survive a power loss.
//
// All writers must use WriteFile, on a local file system. The path must not be a
// symbolic link. Hard links keep the old contents.
//
// The wait for other writers polls at least every 20ms and is not fair. A process
// that pauses during a write blocks the others, which fail with [ErrBlocked] after
// 30s, unless ctx ends first.
//
// The error matches [ErrStale] for a stale token, with the path as the resource.
// It matches [dlm.ErrInvalid] for an invalid argument, including a path that is
// not a regular file or ends in .fence, .fence.lock or .fence.tmp. It matches
// [errors.ErrUnsupported] on systems without flock, such as Windows. If
// PATH.fence is corrupt, all writes fail until you repair it.
func WriteFile(ctx context.Context, path string, data []byte, perm fs.FileMode, token int64) error {
	w := fileWriter{path: path, perm: perm}
	return w.write(ctx, data, token)
}

// fileWriter is one call of WriteFile.
type fileWriter struct {
	path string
	perm fs.FileMode
	at   func(point string) error // tests stop there, as a crash would; or nil
}

func (w *fileWriter) write(ctx context.Context, data []byte, token int64) (err error) {
	if err := validToken(token); err != nil {
		return err
	}
	switch {
	case ctx == nil:
		return invalidf("context is nil")
	case w.path == "":
		return invalidf("path is empty")
	case w.perm&^fs.ModePerm != 0:
		return invalidf("permissions are %v, must have permission bits only", w.perm)
	}
	for _, suffix := range []string{recordSuffix, lockSuffix, tempSuffix} {
		if strings.HasSuffix(w.path, suffix) {
			return invalidf("path %q ends in %s, which is reserved", w.path, suffix)
		}
	}
	lock, err := w.lock(ctx)
	if err != nil {
		return err
	}
	defer func() { err = errors.Join(err, lock.Close()) }() // which unlocks it

	info, err := os.Lstat(w.path)
	switch {
	case errors.Is(err, fs.ErrNotExist):
	case err != nil:
		return err
	case !info.Mode().IsRegular():
		return invalidf("%s is not a regular file", w.path)
	}
	highest, err := w.highest()
	if err != nil {
		return err
	}
	if token < highest {
		return &StaleError{Resource: w.path, Token: token, Highest: highest}
	}
	if token > highest {
		record := strconv.AppendInt(nil, token, 10)
		err = w.replace(w.path+recordSuffix, append(record, '\n'), info)
	} else {
		// Whoever wrote the record may have died before it was sure to last.
		err = syncDir(filepath.Dir(w.path))
	}
	if err != nil {
		return err
	}
	return w.replace(w.path, data, info)
}

// lock locks the lock file. Closing it unlocks it.
func (w *fileWriter) lock(ctx context.Context) (*os.File, error) {
	if err := ctx.Err(); err != nil {
		return nil, context.Cause(ctx)
	}
	// Some systems lock only what can be written to.
	f, err := os.OpenFile(w.path+lockSuffix, os.O_RDWR|os.O_CREATE, w.perm|0o600)
	if err != nil {
		return nil, err
	}
	ctx, cancel := limitWait(ctx, w.path, defaultMaxWait)
	defer cancel()
	timer := time.NewTimer(0)
	defer timer.Stop()
	backoff := pace.Backoff{First: minFilePause, Max: maxFilePause}
	for failures := 1; ; failures++ {
		select {
		case <-timer.C:
		case <-ctx.Done():
			return nil, errors.Join(context.Cause(ctx), f.Close())
		}
		locked, err := flock(f)
		if err != nil {
			return nil, errors.Join(&fs.PathError{Op: "flock", Path: f.Name(), Err: err}, f.Close())
		}
		if locked {
			return f, nil
		}
		timer.Reset(backoff.Ceiling(failures))
	}
}

// highest reads the record. There is none before the first write.
func (w *fileWriter) highest() (int64, error) {
	name := w.path + recordSuffix
	text, err := os.ReadFile(name)
	if errors.Is(err, fs.ErrNotExist) {
		return 0, nil
	} else if err != nil {
		return 0, err
	}
	line, whole := bytes.CutSuffix(text, []byte("\n"))
	token, err := parseToken(string(line))
	if !whole || err != nil || validToken(token) != nil {
		return 0, fmt.Errorf("dlm: %s is damaged: it must have the highest token that was accepted, and a newline", name)
	}
	return token, nil
}

// replace gives a file new contents in one step. Of two processes only the one that
// has the lock is here, so what a dead one has left is in nobody's use. old is
// the guarded file if it is there, or nil.
func (w *fileWriter) replace(name string, data []byte, old fs.FileInfo) error {
	temp := w.path + tempSuffix
	if err := os.Remove(temp); err != nil && !errors.Is(err, fs.ErrNotExist) {
		return err
	}
	perm := w.perm
	if old != nil {
		perm &= old.Mode().Perm() // nobody opens it who may not open the other
	}
	f, err := os.OpenFile(temp, os.O_WRONLY|os.O_CREATE|os.O_EXCL, perm)
	if err != nil {
		return err
	}
	err = w.fill(f, data, old)
	if err := errors.Join(err, f.Close()); err != nil {
		return err
	}
	if err := w.reach("synced"); err != nil {
		return err
	}
	if err := os.Rename(temp, name); err != nil {
		return err
	}
	if err := w.reach("renamed"); err != nil {
		return err
	}
	return syncDir(filepath.Dir(name))
}

func (w *fileWriter) fill(f *os.File, data []byte, old fs.FileInfo) error {
	if old != nil {
		if err := f.Chmod(old.Mode().Perm()); err != nil {
			return err
		}
	}
	if err := w.reach("created"); err != nil {
		return err
	}
	if _, err := f.Write(data); err != nil {
		return err
	}
	return f.Sync()
}

// reach is where a test may stop.
func (w *fileWriter) reach(point string) error {
	if w.at == nil {
		return nil
	}
	return w.at(point)
}

// syncDir makes sure that a rename lasts.
func syncDir(dir string) error {
	d, err := os.Open(dir)
	if err != nil {
		return err
	}
	return errors.Join(d.Sync(), d.Close())
}
