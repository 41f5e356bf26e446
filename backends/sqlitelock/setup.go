package sqlitelock

import (
	"context"
	"fmt"
	"time"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/sharing"
)

// setup creates or migrates the tables, and adopts a file from an earlier boot.
// It does not write to a file that is ready.
func (b *Backend) setup(ctx context.Context, s *session) error {
	var format fileFormat
	err := b.run(ctx, s, func(q *statements) {
		q.begin("BEGIN")
		format = identify(q, b.path)
	})
	if err == nil && format != (fileFormat{version: schemaVersion, indexed: true}) {
		err = b.runDurably(ctx, s, b.migrate)
	}
	if err != nil {
		return err
	}
	var mode, boot string
	err = b.run(ctx, s, func(q *statements) {
		reloadSchema(q)
		if q.row("PRAGMA journal_mode = WAL", nil, &mode); mode != "wal" {
			q.fail(unusable("%s: the file system does not support SQLite's write-ahead log", b.path))
		}
		q.row("SELECT boot FROM meta", nil, &boot)
	})
	if err == nil && boot != b.clock.boot {
		err = b.runDurably(ctx, s, b.adoptAfterReboot)
	}
	if err != nil {
		return err
	}
	return b.checkFiles(s)
}

// reloadSchema makes a connection see tables that another process created.
// Without it, SQLite reports "no such table" where it should report a busy file.
func reloadSchema(q *statements) { q.exec("SELECT count(*) FROM sqlite_schema") }

type fileFormat struct {
	version int64 // 0 for a new file
	indexed bool  // it has the objects of indexSQL
}

// identify fails unless the file is new or in a known format. It needs a
// transaction, because another process may be creating the tables.
func identify(q *statements, path string) (f fileFormat) {
	var app, objects int64
	q.row("PRAGMA application_id", nil, &app)
	q.row("PRAGMA user_version", nil, &f.version)
	if app == applicationID && (f.version < 1 || f.version > schemaVersion) {
		q.fail(unusable("%s has schema version %d; this version of dlm knows versions 1 to %d: upgrade dlm", path, f.version, schemaVersion))
	}
	q.row("SELECT count(*), count(*) FILTER (WHERE name = 'queue_blocks') > 0 FROM sqlite_schema", nil, &objects, &f.indexed)
	if app != applicationID && (app != 0 || f.version != 0 || objects != 0) {
		q.fail(unusable("%s is a database of another program (application id %#x)", path, uint32(app)))
	}
	return f
}

func (b *Backend) migrate(q *statements) {
	format := identify(q, b.path) // another process may have been faster
	if format.version < 1 {
		start := clockToken()
		if start == 0 {
			q.fail(unusable("%s: cannot create the file while the wall clock says %v", b.path, time.Now()))
		}
		q.exec(version1SQL)
		q.exec("INSERT INTO meta (id, boot, counter, ceiling) VALUES (1, CAST(? AS TEXT), ?, ?)", b.clock.boot, start, start+reservedTime.Microseconds())
	}
	if format.version < 2 {
		q.exec(version2SQL)
		q.exec(fmt.Sprintf("PRAGMA application_id = %d; PRAGMA user_version = %d", applicationID, schemaVersion))
	}
	if !format.indexed {
		q.exec(indexSQL)
	}
}

// adoptAfterReboot moves the file to this boot's clock. The downtime is unknown,
// so every grant restarts. Tickets are dropped, and tokens skip to the next block.
func (b *Backend) adoptAfterReboot(q *statements) {
	adopted := q.exec(`UPDATE meta SET boot = CAST(?1 AS TEXT), counter = ceiling, ceiling = ceiling + ?2
		WHERE boot <> CAST(?1 AS TEXT)`, b.clock.boot, blockSize)
	if adopted == 0 { // another process was faster
		return
	}
	now, err := b.clock.now()
	q.fail(err)
	q.exec("UPDATE holds SET expires = ?1 + (expires - renewed), renewed = ?1, since = ?1", now)
	q.exec("DELETE FROM tickets")
	backdateMarks(q)
}

// backdateMarks counts the marks of finished takeover runs from the boot, which they
// precede. The first process after a reboot is often the job's next run, and a mark that
// restarted then would make it skip the job.
func backdateMarks(q *statements) {
	var marks []int64
	var h driver.HolderInfo
	for range q.rows("SELECT token, owner, ttl, expires - renewed FROM holds", nil, &h.Token, &h.Owner, &h.TTL, &h.Remaining) {
		if sharing.TickState(h) == sharing.Finished {
			marks = append(marks, h.Token)
		}
	}
	for _, token := range marks {
		q.exec("UPDATE holds SET expires = expires - renewed, renewed = 0, since = 0 WHERE token = ?", token)
	}
}
