package pgjournal

import (
	"context"
	"errors"
	"fmt"
	"math"
	"slices"
	"time"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/history/internal/sqljournal"
	"github.com/go-dlm/dlm/internal/pgurl"
)

// database implements sqljournal.DB.
type database struct {
	pool     *pgxpool.Pool
	holds    string // the table
	readOnly bool
}

func (d *database) Query(ctx context.Context, s sqljournal.Statement, row func(sqljournal.Scan) error) error {
	rows, err := d.pool.Query(ctx, s.SQL, s.Args...)
	if err != nil {
		return pgurl.CauseFirst(err)
	}
	defer rows.Close()
	for rows.Next() {
		if err := row(rows.Scan); err != nil {
			return err
		}
	}
	return rows.Err()
}

// Exec sends the whole transaction at once, so that a slow client holds no row locks. After
// an error, the pool discards the connection.
func (d *database) Exec(ctx context.Context, statements []sqljournal.Statement, _ sqljournal.Growth) error {
	if d.readOnly {
		return errors.New("the journal was opened for reading")
	}
	begin, commit := []sqljournal.Statement{{SQL: "BEGIN ISOLATION LEVEL READ COMMITTED"}}, []sqljournal.Statement{{SQL: "COMMIT"}}
	return pgurl.CauseFirst(d.pool.SendBatch(ctx, batchOf(slices.Concat(begin, statements, commit))).Close())
}

func batchOf(statements []sqljournal.Statement) *pgx.Batch {
	batch := &pgx.Batch{}
	for _, s := range statements {
		batch.Queue(s.SQL, s.Args...)
	}
	return batch
}

func (d *database) Now(ctx context.Context) (time.Time, error) {
	var micros int64
	err := d.pool.QueryRow(ctx, "SELECT CAST(extract(epoch FROM now()) * 1000000 AS bigint)").Scan(&micros)
	return time.UnixMicro(micros), pgurl.CauseFirst(err)
}

// sampleBytes is how much of the table Size reads.
const sampleBytes = 16 << 20

// Size adds up a sample of the rows if the files are too large, because deleting does not shrink them.
func (d *database) Size(ctx context.Context, limit int64) (size int64, err error) {
	var table int64
	err = d.pool.QueryRow(ctx, "SELECT pg_total_relation_size(CAST($1 AS regclass)), pg_relation_size(CAST($1 AS regclass))", d.holds).Scan(&size, &table)
	if err != nil || size < limit {
		return size, pgurl.CauseFirst(err)
	}
	share := sampleBytes / float64(max(table, sampleBytes))
	query := fmt.Sprintf("SELECT coalesce(sum(%s), 0) FROM %s TABLESAMPLE SYSTEM (%f)", sqljournal.RowSizeSQL, d.holds, 100*share)
	err = d.pool.QueryRow(ctx, query).Scan(&size)
	return int64(float64(size) / share), pgurl.CauseFirst(err)
}

func (*database) Capacity(context.Context) (int64, error) { return math.MaxInt64, nil }

func (d *database) Close() error {
	pgurl.ClosePool(d.pool)
	return nil
}
