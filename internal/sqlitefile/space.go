package sqlitefile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"
)

// SQLite's primary result codes for failures that a full disk can cause.
const codeIOError, codeCannotOpen = 10, 14

// probeSize exceeds what SQLite needs to open a database: the -shm file starts with 32 KiB.
const probeSize = 128 << 10

// ExplainFull adds the cause to an error if the disk of the database at path is full. SQLite
// says so only when it writes a page. If it cannot create or grow its -wal and -shm files,
// it reports an I/O error, without the system's reason.
func ExplainFull(path string, err error) error {
	cause := err
	if e, ok := errors.AsType[sqliteError](err); ok && (e.Code()&0xff == codeIOError || e.Code()&0xff == codeCannotOpen) {
		cause = probeSpace(filepath.Dir(path))
	}
	switch {
	case errors.Is(cause, syscall.ENOSPC):
		return fmt.Errorf("the disk is full; free space or inodes in %s: %w", filepath.Dir(path), err)
	case errors.Is(cause, syscall.EDQUOT):
		return fmt.Errorf("the disk is full for this user; raise the quota for %s: %w", filepath.Dir(path), err)
	}
	return err
}

// sqliteError is implemented by the errors of the SQLite driver.
type sqliteError interface {
	error
	Code() int
}

// probeSpace writes a temporary file. Unlike the statistics of the file system, that also
// shows quotas and blocks that are reserved for root.
func probeSpace(dir string) error {
	f, err := os.CreateTemp(dir, ".dlm-space-")
	if err != nil {
		return err
	}
	_ = os.Remove(f.Name()) // first, so that a crash leaves nothing
	_, err = f.Write(make([]byte, probeSize))
	return errors.Join(err, f.Close())
}
