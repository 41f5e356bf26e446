package daemon

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"

	dlmv1 "github.com/go-dlm/dlm/api/dlm/v1"
	"github.com/go-dlm/dlm/api/dlm/v1/dlmv1connect"
	"github.com/go-dlm/dlm/backends/raftlock"
)

// ReadBackupFile verifies a snapshot file.
func ReadBackupFile(path string) (raftlock.Backup, error) {
	f, err := os.Open(path)
	if err != nil {
		return raftlock.Backup{}, err
	}
	defer f.Close()
	backup, err := raftlock.ReadBackup(f)
	if err != nil {
		return backup, fmt.Errorf("%s is not a valid snapshot: %w", path, err)
	}
	return backup, nil
}

// SaveSnapshot downloads a snapshot, which is stale if the node has no leader. It
// replaces the file only with a complete, verified one.
func SaveSnapshot(ctx context.Context, cluster dlmv1connect.ClusterServiceClient, path string) (raftlock.Backup, error) {
	return saveBackup(path, func(w io.Writer) error { return downloadSnapshot(ctx, cluster, w) })
}

// SaveDirSnapshot is [SaveSnapshot] for the data directory of a stopped node.
func SaveDirSnapshot(dir, path string) (raftlock.Backup, error) {
	return saveBackup(path, func(w io.Writer) error { return raftlock.SnapshotDir(dir, w) })
}

func saveBackup(path string, write func(io.Writer) error) (backup raftlock.Backup, err error) {
	if info, err := os.Lstat(path); err == nil && !info.Mode().IsRegular() {
		return backup, &fs.PathError{Op: "write", Path: path, Err: errors.New("not a regular file")}
	}
	f, err := os.CreateTemp(filepath.Dir(path), filepath.Base(path)+".*.part")
	if err != nil {
		return backup, err
	}
	defer os.Remove(f.Name())
	if err := cmp.Or(write(f), f.Sync(), f.Close()); err != nil {
		return backup, err
	}
	if backup, err = ReadBackupFile(f.Name()); err != nil {
		return backup, err
	}
	return backup, os.Rename(f.Name(), path)
}

func downloadSnapshot(ctx context.Context, cluster dlmv1connect.ClusterServiceClient, w io.Writer) error {
	stream, err := cluster.Snapshot(ctx, &dlmv1.SnapshotRequest{AllowStale: true})
	if err != nil {
		return err
	}
	defer stream.Close()
	for stream.Receive() {
		if _, err := w.Write(stream.Msg().Data); err != nil {
			return err
		}
	}
	return stream.Err()
}
