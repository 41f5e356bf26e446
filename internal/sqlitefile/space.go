package sqlitefile

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"syscall"

	"github.com/go-dlm/dlm/driver"
)

// ErrSmallDisk reports a file system that has no room for a journal beside its reserve,
// even while it is empty. /run/lock is one.
var ErrSmallDisk = errors.New("the file system is too small for a journal")

// lowSpace is twice the size to which the write-ahead log of a busy store grows.
const lowSpace = 8 << 20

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

// CheckSpace reports whether the disk of the lock store at path is full or almost full. A
// store can still be opened and read on a full disk while another process has it open.
func CheckSpace(path string) []driver.Finding {
	dir := filepath.Dir(path)
	f := driver.Finding{Check: "disk", Fix: "free space in " + dir + ", or move the store"}
	if err := probeSpace(dir); errors.Is(err, syscall.ENOSPC) || errors.Is(err, syscall.EDQUOT) {
		f.Severity, f.Detail = driver.SeverityCritical, "the disk is full, so locks may not be granted, renewed or released"
		return []driver.Finding{f}
	}
	free, total, err := DiskSpace(dir)
	if err != nil || free >= min(lowSpace, total/4) {
		return nil
	}
	f.Severity, f.Detail = driver.SeverityWarning, fmt.Sprintf("the disk is almost full: %d KB are free", free>>10)
	return []driver.Finding{f}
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
