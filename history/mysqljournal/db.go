package mysqljournal

import (
	"cmp"
	"context"
	"database/sql"
	"database/sql/driver"
	"errors"
	"fmt"
	"maps"
	"math"
	"strings"
	"time"

	"github.com/go-dlm/dlm/history"
	"github.com/go-dlm/dlm/history/internal/sqljournal"
	"github.com/go-dlm/dlm/internal/mysqlurl"
)

const (
	maxConnections = 4
	// idleTime is how long an unused connection stays open.
	idleTime = 30 * time.Second
	// maxAttempts bounds the repeats of a transaction that the server rolls back.
	maxAttempts = 10
)

// session has the variables that the journal's SQL depends on. They replace those of the
// server and the URL.
var session = map[string]string{
	"sql_mode":         "'STRICT_ALL_TABLES,NO_ENGINE_SUBSTITUTION'",
	"sql_select_limit": "18446744073709551615",
	"sql_safe_updates": "0",
	"sql_big_selects":  "1",
	"completion_type":  "'NO_CHAIN'",
	"timestamp":        "DEFAULT",
}

// database implements sqljournal.DB.
type database struct {
	db       *sql.DB
	holds    string // the table, without quotes
	readOnly bool
}

func (c *config) newDatabase(access history.Access) *database {
	url := *c.url
	url.Config = url.Config.Clone()
	url.Config.MultiStatements = true
	maps.Copy(url.Config.Params, session)
	db := sql.OpenDB(&url)
	db.SetMaxOpenConns(min(url.PoolSize, maxConnections))
	db.SetConnMaxIdleTime(idleTime)
	return &database{db: db, holds: c.stem + "holds", readOnly: access == history.ReadOnly}
}

// withConn closes the connection after an error. That rolls its transaction back, and lets the
// next call reach a new primary.
func (d *database) withConn(ctx context.Context, use func(*sql.Conn) error) error {
	conn, err := d.db.Conn(ctx)
	if err != nil {
		return cmp.Or(mysqlurl.RejectedParam(err), err)
	}
	defer conn.Close()
	if err = use(conn); err != nil {
		_ = conn.Raw(func(any) error { return driver.ErrBadConn }) // it returns that error
	}
	return err
}

func (d *database) Query(ctx context.Context, s sqljournal.Statement, row func(sqljournal.Scan) error) error {
	return d.withConn(ctx, func(conn *sql.Conn) error {
		rows, err := conn.QueryContext(ctx, bind(s.SQL, s.Args))
		if err != nil {
			return err
		}
		defer rows.Close()
		for rows.Next() {
			if err := row(rows.Scan); err != nil {
				return err
			}
		}
		return rows.Err()
	})
}

func (d *database) queryRow(ctx context.Context, query string, dest ...any) error {
	return d.Query(ctx, sqljournal.Statement{SQL: query}, func(scan sqljournal.Scan) error { return scan(dest...) })
}

// Exec sends the whole transaction at once unless it is very large, so that a slow client holds no row locks.
func (d *database) Exec(ctx context.Context, statements []sqljournal.Statement, _ sqljournal.Growth) error {
	if d.readOnly {
		return errors.New("the journal was opened for reading")
	}
	return d.write(ctx, transaction(statements)...)
}

// write sends requests on one connection. It starts again if the server rolls them back in
// favour of another writer, as InnoDB's locks on the gaps between rows can make it do.
func (d *database) write(ctx context.Context, requests ...string) (err error) {
	for range maxAttempts {
		err = d.withConn(ctx, func(conn *sql.Conn) error { return writeToPrimary(ctx, conn, requests) })
		if !mysqlurl.LostRace(err) {
			break
		}
	}
	return err
}

func writeToPrimary(ctx context.Context, conn *sql.Conn, requests []string) error {
	var readOnly bool
	// FOR UPDATE makes a proxy ask the primary.
	if err := conn.QueryRowContext(ctx, "SELECT "+mysqlurl.IsReadOnly+" FOR UPDATE").Scan(&readOnly); err != nil {
		return err
	}
	if readOnly {
		return errors.New("the server is a replica or is read-only; connect to the primary")
	}
	for _, request := range requests {
		if _, err := conn.ExecContext(ctx, request); err != nil {
			return err
		}
	}
	return nil
}

func (d *database) Now(ctx context.Context) (time.Time, error) {
	var micros int64
	err := d.queryRow(ctx, "SELECT TIMESTAMPDIFF(MICROSECOND, '1970-01-01', UTC_TIMESTAMP(6))", &micros)
	return time.UnixMicro(micros), err
}

// sampleRows is how much of the table Size reads.
const sampleRows = 10_000

// Size adds up the rows, because deleting does not shrink the file. For a large table, it
// scales a sample by the server's estimate of their number.
func (d *database) Size(ctx context.Context, _ int64) (int64, error) {
	var sampled, size, rows int64
	query := fmt.Sprintf("SELECT count(*), coalesce(sum(%s), 0) FROM (SELECT lock_key, owner FROM %s ORDER BY span, started LIMIT %d) AS oldest",
		sqljournal.RowSizeSQL, mysqlurl.QuoteTable(d.holds), sampleRows)
	if err := d.queryRow(ctx, query, &sampled, &size); err != nil || sampled < sampleRows {
		return size, err
	}
	schema, name := "DATABASE()", d.holds
	if before, after, ok := strings.Cut(d.holds, "."); ok {
		schema, name = "'"+before+"'", after
	}
	// MySQL would keep the estimate for a day. MariaDB lacks the variable, and skips the comment.
	err := d.queryRow(ctx, "SET /*!80003 information_schema_stats_expiry = 0, */ autocommit = 1; "+
		"SELECT TABLE_ROWS FROM information_schema.TABLES WHERE TABLE_SCHEMA = "+schema+" AND TABLE_NAME = '"+name+"'", &rows)
	return size * max(rows, sampled) / sampled, err
}

func (*database) Capacity(context.Context) (int64, error) { return math.MaxInt64, nil }

func (d *database) Close() error {
	_ = d.db.Close() // it reports connections that were broken already
	return nil
}
