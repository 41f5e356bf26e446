package sqlitejournal

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"

	"github.com/go-dlm/dlm/history/internal/sqljournal"
)

const (
	// By default, a tenth of the disk is left to others, within these bounds.
	leastFree, mostFree = 16 << 20, 512 << 20
	// batchSpace is the unused space in the file that lets a write go ahead without growing it.
	batchSpace = 256 << 10
	// leastCapacity keeps a small journal from being deleted for a disk that others have filled.
	leastCapacity = 4 << 20
	// maxLog is the size of the write-ahead log at which writing stops. Only a reader that
	// never finishes lets it grow that far.
	maxLog = 64 << 20
)

// checkWrite keeps the journal from filling a disk that locks may need. Once the reserve is
// reached, it only deletes records and reuses their space. At half the reserve it stops.
func (d *database) checkWrite(ctx context.Context, adds bool) error {
	if now, err := os.Stat(d.path); err != nil || !os.SameFile(d.file, now) {
		return errors.New("the file was removed or replaced")
	}
	free, reserve, err := d.freeSpace()
	if err != nil {
		return err
	}
	full := free < reserve/2
	if !full && adds && free < reserve {
		_, unused, err := d.pages(ctx)
		if err != nil {
			return err
		}
		full = unused < batchSpace
	}
	if full {
		return fmt.Errorf("%w: %d MB are free, and the journal leaves %d MB (parameter min_free)", sqljournal.ErrNoSpace, free>>20, reserve>>20)
	}
	return d.checkLog(ctx)
}

// freeSpace returns the free bytes of the disk, and how many of them are for others.
func (d *database) freeSpace() (free, reserve int64, err error) {
	free, total, err := diskSpace(filepath.Dir(d.path))
	switch {
	case total == 0: // some file systems report no size
		return math.MaxInt64 / 2, 0, err
	case d.minFree > 0:
		return free, d.minFree, err
	}
	return free, min(max(total/10, leastFree), mostFree), err
}

// pages returns the bytes of the database, and how many of them are unused.
func (d *database) pages(ctx context.Context) (total, unused int64, err error) {
	const query = "SELECT page_count * page_size, freelist_count * page_size FROM pragma_page_count, pragma_freelist_count, pragma_page_size"
	err = whileBusy(ctx, func() error { return d.db.QueryRowContext(ctx, query).Scan(&total, &unused) })
	return total, unused, err
}

func (d *database) Size(ctx context.Context, _ int64) (int64, error) {
	total, unused, err := d.pages(ctx)
	return total - unused, err
}

// Capacity is never below the file's size, because deleting would not shrink it.
func (d *database) Capacity(ctx context.Context) (int64, error) {
	total, _, err := d.pages(ctx)
	free, reserve, spaceErr := d.freeSpace()
	return max(total+max(free-reserve, 0), leastCapacity), errors.Join(err, spaceErr)
}

func (d *database) checkLog(ctx context.Context) error {
	if log, err := os.Stat(d.path + "-wal"); err != nil || log.Size() < maxLog {
		return nil
	}
	var busy, frames, moved int64
	if err := d.db.QueryRowContext(ctx, "PRAGMA wal_checkpoint(TRUNCATE)").Scan(&busy, &frames, &moved); err != nil || busy == 0 {
		return err
	}
	return errors.New("the write-ahead log is full, because another process keeps a transaction open")
}
