package daemon

import (
	"bytes"
	"cmp"
	"context"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"path/filepath"
	"sync"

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

// Nodes calls a function for one or more nodes, possibly concurrently. It fails
// unless a call succeeds.
type Nodes func(context.Context, func(dlmv1connect.ClusterServiceClient) error) error

// SaveSnapshot downloads the nodes' snapshots and saves the most advanced, which is
// stale if they have no leader. It replaces the file only with a complete, verified one.
func SaveSnapshot(ctx context.Context, nodes Nodes, path string) (raftlock.Backup, error) {
	return saveBackup(path, func(w io.Writer) error {
		var best bestSnapshot
		err := nodes(ctx, func(cluster dlmv1connect.ClusterServiceClient) error {
			var data bytes.Buffer
			if err := downloadSnapshot(ctx, cluster, &data); err != nil {
				return err
			}
			return best.offer(data.Bytes())
		})
		if err == nil {
			_, err = w.Write(best.data)
		}
		return err
	})
}

// bestSnapshot keeps the most advanced of the snapshots of one cluster.
type bestSnapshot struct {
	mu     sync.Mutex
	data   []byte
	source raftlock.BackupSource
}

func (b *bestSnapshot) offer(data []byte) error {
	backup, err := raftlock.ReadBackup(bytes.NewReader(data))
	if err != nil {
		return fmt.Errorf("the response is not a valid snapshot: %w", err)
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	if b.data == nil || isAhead(backup.Source, b.source) {
		b.data, b.source = data, backup.Source
	}
	return nil
}

func isAhead(a, b raftlock.BackupSource) bool {
	if a.Stale != b.Stale {
		return b.Stale
	}
	return cmp.Or(cmp.Compare(a.LastToken, b.LastToken), cmp.Compare(a.LongestLease, b.LongestLease)) > 0
}

// SaveDirSnapshot is [SaveSnapshot] for the data directory of a stopped node.
func SaveDirSnapshot(dir, path string) (raftlock.Backup, error) {
	return saveBackup(path, func(w io.Writer) error { return raftlock.SnapshotDir(dir, w) })
}

func saveBackup(path string, write func(io.Writer) error) (backup raftlock.Backup, err error) {
	if info, err := os.Lstat(path); err == nil && !info.Mode().IsRegular() {
		return backup, &fs.PathError{Op: "write", Path: path, Err: errors.New("not a regular file")}
	}
	if err := checkReplaceable(path); err != nil {
		return backup, err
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
