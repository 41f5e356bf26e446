package daemon

import (
	"errors"
	"io"
	"io/fs"
	"os"
)

// snapshotMagic begins every snapshot, of any version.
const snapshotMagic = "DLMS"

// checkReplaceable keeps a mistyped path from destroying a file that is no backup.
func checkReplaceable(path string) error {
	f, err := os.Open(path)
	if errors.Is(err, fs.ErrNotExist) {
		return nil
	} else if err != nil {
		return err
	}
	defer f.Close()
	start, err := io.ReadAll(io.LimitReader(f, int64(len(snapshotMagic))))
	if err == nil && len(start) > 0 && string(start) != snapshotMagic {
		return &fs.PathError{Op: "write", Path: path, Err: errors.New("the file exists and is not a snapshot; remove it, or choose another name")}
	}
	return err
}
