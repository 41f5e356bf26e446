package servers

import (
	"context"
	"errors"
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// Detach disconnects a replica from its primary, applies what it has received, and stops it.
func (m *MySQL) Detach() {
	m.tb.Helper()
	m.MustDo("STOP REPLICA IO_THREAD")
	column := "Retrieved_Gtid_Set"
	if m.MariaDB {
		column = "Gtid_IO_Pos"
	}
	received, err := m.replicaStatus(column)
	if err != nil {
		m.tb.Fatalf("servers: %s on %s: %v", m.what, m.Addr(), err)
	}
	Until(m.tb, m.Addr()+" applies its relay log", func() bool { return m.HasApplied(received) })
	m.MustDo("STOP REPLICA")
}

// Position returns the GTIDs of the transactions that the server has committed.
func (m *MySQL) Position() string {
	m.tb.Helper()
	if m.MariaDB {
		return m.MustDo("SELECT @@gtid_current_pos")[0][0]
	}
	return m.MustDo("SELECT @@gtid_executed")[0][0]
}

// HasApplied reports whether the server has reached the [MySQL.Position] of another.
func (m *MySQL) HasApplied(position string) bool {
	m.tb.Helper()
	if m.MariaDB {
		return sequenceNumber(m.Position()) >= sequenceNumber(position)
	}
	return m.MustDo(fmt.Sprintf("SELECT GTID_SUBSET('%s', @@gtid_executed)", position))[0][0] == "1"
}

// sequenceNumber returns the last part of a MariaDB GTID, DOMAIN-SERVER-SEQUENCE.
func sequenceNumber(gtid string) int {
	n, _ := strconv.Atoi(gtid[strings.LastIndex(gtid, "-")+1:]) // a server without transactions has no GTID
	return n
}

// replicaStatus returns one column of SHOW REPLICA STATUS.
func (m *MySQL) replicaStatus(column string) (string, error) {
	db, err := OpenMySQL(m.DSN("test", "readTimeout="+changePatience.String()))
	if err != nil {
		return "", err
	}
	defer db.Close()
	rows, err := db.QueryContext(context.Background(), "SHOW REPLICA STATUS")
	if err != nil {
		return "", err
	}
	defer rows.Close()
	columns, err := rows.Columns()
	if err != nil || !rows.Next() {
		return "", errors.Join(errors.New("the server has no status as a replica"), err, rows.Err())
	}
	row, err := scanStrings(rows)
	if err != nil {
		return "", err
	}
	return row[slices.Index(columns, column)], nil
}
