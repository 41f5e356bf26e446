package mysqllock

import (
	"context"
	"crypto/rand"
	"database/sql"
	"encoding/base64"
	"errors"
	"fmt"
	"strings"

	"github.com/go-sql-driver/mysql"

	"github.com/go-dlm/dlm/driver/cas"
)

// errAlone is the result of a write that its batch has left out. It had no effect.
var errAlone = errors.New("the write needs a statement of its own")

// Put shares its statement with concurrent writes. On a slow server, each would otherwise
// occupy a connection, and the last renewals would be too late.
func (s *store) Put(ctx context.Context, version string, w cas.Write) (rec cas.Record, err error) {
	r := &request{key: w.Key, write: w}
	r.version, r.server, _ = strings.Cut(version, " ")
	kind := s.updates
	if version == "" {
		kind = s.inserts
		r.server = s.serverName(s.server.Load())
	}
	if w.Holds > 0 {
		s.noteHeld(w.Info.Key, w.Holds) // before the statement gives its connection back
	}
	rec, err = s.submit(ctx, kind, r)
	if errors.Is(err, errAlone) {
		rec = r.written(w.ID)
		err = conflictOf(s.run(withPriority(ctx), s.writeStatement(r)))
	}
	if err != nil {
		return cas.Record{}, err
	}
	if w.Holds == 0 {
		s.noteHeld(w.Info.Key, 0)
	}
	return rec, nil
}

// written returns the result of a write that has given its row this version.
func (r *request) written(version string) cas.Record {
	return cas.Record{Version: joinVersion(version, r.server), Server: r.server}
}

func (s *store) Delete(ctx context.Context, key, version string) error {
	version, _, _ = strings.Cut(version, " ")
	return conflictOf(s.run(ctx, statement{head: "DELETE FROM " + lockTable + s.whereVersion(key, version), write: true}))
}

func (s *store) whereVersion(key, version string) string {
	return " WHERE " + s.matchKey(literal(key)) + " AND version = " + literal(version) + " AND "
}

// conflictOf returns the error of a write of one row. It does not depend on clientFoundRows,
// because every update changes the version.
func conflictOf(r result, err error) error {
	if errorNumber(err) == erDuplicateKey || err == nil && r.affected == 0 {
		return cas.ErrConflict
	}
	return err
}

const insertInto = "INSERT INTO " + lockTable + " (prefix, lock_key, version, data, written) SELECT "

// writeStatement returns the statement for one write. It waits for a row that is locked.
func (s *store) writeStatement(r *request) statement {
	id, data := literal(r.write.ID), literal(string(r.write.Data))
	st := statement{write: true, server: r.server}
	if r.version == "" {
		st.head = insertInto + literal(s.opts.Prefix) + ", " + literal(r.key) + ", " + id + ", " + data + ", " + nowWritten + " FROM DUAL WHERE "
	} else {
		st.head = "UPDATE " + lockTable + " SET version = " + id + ", data = " + data + ", written = " + nowWritten + s.whereVersion(r.key, r.version)
	}
	return st
}

// batchStatement returns the statement for several inserts, or for several updates. All rows
// get the same version. It skips a row that is locked: a wait would block the batch's other
// rows, also for their repeats.
func (s *store) batchStatement(requests []*request, version string) statement {
	values := make([]string, len(requests))
	for i, r := range requests {
		values[i] = "'" + base64.StdEncoding.EncodeToString(r.write.Data) + "'"
	}
	// In the derived table, the data would make MariaDB write that table to disk. Base64 is a
	// third shorter than literal's encoding.
	data := "FROM_BASE64(CONVERT(ELT(n + 1, " + strings.Join(values, ", ") + ") USING ascii))"
	st := statement{write: true, server: requests[0].server}
	if requests[0].version == "" {
		st.head = fmt.Sprintf("%s%s, k, %s, %s, %s FROM %s WHERE ", insertInto, literal(s.opts.Prefix), literal(version), data, nowWritten, requestTable(requests))
		return st
	}
	joinRows := " STRAIGHT_JOIN " + lockTable + " FORCE INDEX (PRIMARY) ON " + s.matchKey("k") + " AND version = v"
	st.skipsLocked = true
	st.head = fmt.Sprintf("UPDATE (SELECT n, k, v FROM %s%s LIMIT %d FOR UPDATE SKIP LOCKED) AS free%s SET version = %s, data = %s, written = %s WHERE ",
		requestTable(requests), joinRows, len(requests), joinRows, literal(version), data, nowWritten)
	return st
}

// writeRows is the sendFunc of inserts and updates.
func (s *store) writeRows(ctx context.Context, g *guard, c *sql.Conn, requests []*request) error {
	if r := requests[0]; len(requests) == 1 {
		r.record = r.written(r.write.ID)
		r.err = conflictOf(g.run(ctx, c, s.writeStatement(r)))
		if errors.Is(r.err, cas.ErrConflict) {
			return nil // the connection is in order
		}
		return r.err
	}
	version := rand.Text()
	done, err := g.run(ctx, c, s.batchStatement(requests, version))
	switch {
	case refusesBatch(err):
		for _, r := range requests {
			r.err = errAlone
		}
	case err != nil:
		return err
	case done.affected == int64(len(requests)):
		for _, r := range requests {
			r.record, r.err = r.written(version), nil
		}
	default:
		return s.findWritten(ctx, g, c, requests, version)
	}
	return nil
}

// refusesBatch reports an error that a batch's writes may not get one by one, and that left
// all rows unchanged. The numbers are for syntax that a compatible server or a proxy lacks,
// sql_safe_updates, max_join_size and max_allowed_packet.
func refusesBatch(err error) bool {
	return errors.Is(err, errAlone) || errors.Is(err, mysql.ErrPktTooLarge) ||
		hasNumber(err, erDuplicateKey, erLockWait, 1064, 1093, 1235, 1175, 1104, 1153)
}

// findWritten sets the results of a batch that has changed only some rows. The read does not
// stand in for an acknowledgement: only the acknowledged statement had this version.
func (s *store) findWritten(ctx context.Context, g *guard, c *sql.Conn, requests []*request, version string) error {
	if err := s.readRows(ctx, g, c, requests); err != nil {
		// Not wrapped, because the read's error may say that the request had no effect.
		return fmt.Errorf("the outcome of a batch is unknown: %v", err)
	}
	for _, r := range requests {
		switch r.record.Version {
		case joinVersion(version, r.server):
			r.record, r.err = r.written(version), nil
		case joinVersion(r.version, r.server):
			r.err = errAlone // its row was locked
		default:
			r.err = cas.ErrConflict
		}
	}
	return nil
}
