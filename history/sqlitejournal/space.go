package sqlitejournal

import (
	"context"
	"errors"
	"fmt"
	"math"
	"os"
	"path/filepath"

	"github.com/go-dlm/dlm/history/internal/sqljournal"
	"github.com/go-dlm/dlm/internal/sqlitefile"
)

const (
	// By default, a tenth of the disk is left to others, within these bounds.
	leastFree, mostFree = 16 << 20, 512 << 20
	// batchSpace is the unused space in the file that lets a write go ahead without growing it.
	batchSpace = 256 << 10
	// leastCapacity keeps a small journal from being deleted for a disk that others have filled.
	leastCapacity = 4 << 20
	// smallDisk is the size of a disk below which the default reserve leaves too little for
	// the smallest journal and its write-ahead log.
	smallDisk = leastFree + 2*leastCapacity
	// noteSpace is the free space down to which a refused write is noted as a gap.
	noteSpace = 1 << 20
	// maxLog is the size of the write-ahead log at which writing stops. Only a reader that
	// never finishes lets it grow that far.
	maxLog = 64 << 20
)

// checkWrite fails unless the transaction may run.
func (d *database) checkWrite(ctx context.Context, growth sqljournal.Growth) error {
	if now, err := os.Stat(d.path); err != nil || !os.SameFile(d.file, now) {
		return errors.New("the file was removed or replaced")
	}
	if err := d.checkSpace(ctx, growth); err != nil {
		return err
	}
	return d.checkLog(ctx)
}

// checkSpace keeps the journal from filling a disk that locks may need. Once the reserve is
// reached, it only deletes records and reuses their space. At half the reserve it stops,
// except to note the gap.
func (d *database) checkSpace(ctx context.Context, growth sqljournal.Growth) error {
	space, err := d.measureDisk()
	if err != nil {
		return err
	}
	needed := space.reserve / 2
	switch {
	case growth == sqljournal.Notes:
		needed = min(needed, noteSpace)
	case growth == sqljournal.Adds && space.free < space.reserve:
		_, unused, err := d.pages(ctx)
		if err != nil {
			return err
		}
		if unused < batchSpace {
			needed = space.reserve
		}
	}
	if space.free >= needed {
		return nil
	}
	err = fmt.Errorf("%w: %d MB are free, and the journal leaves %d MB (parameter min_free)", sqljournal.ErrNoSpace, space.free>>20, space.reserve>>20)
	if d.minFree == 0 && space.total < smallDisk {
		return fmt.Errorf("%w (%d MB); %w", sqlitefile.ErrSmallDisk, space.total>>20, err)
	}
	return err
}

// diskSpace is in bytes. The reserve is the free space that the journal leaves to others.
type diskSpace struct{ free, total, reserve int64 }

func (d *database) measureDisk() (diskSpace, error) {
	free, total, err := sqlitefile.DiskSpace(filepath.Dir(d.path))
	switch {
	case total == 0: // some file systems report no size
		return diskSpace{free: math.MaxInt64 / 2}, err
	case d.minFree > 0:
		return diskSpace{free, total, d.minFree}, err
	}
	return diskSpace{free, total, min(max(total/10, leastFree), mostFree)}, err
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
	space, spaceErr := d.measureDisk()
	return max(total+max(space.free-space.reserve, 0), leastCapacity), errors.Join(err, spaceErr)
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
