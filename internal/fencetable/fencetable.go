// Package fencetable describes the table of the SQL guards, for package fence and for
// the stores that set it up next to their own tables.
package fencetable

// Name is the table's default name.
const Name = "dlm_fence"

// The table's definition follows its name in CREATE TABLE.
const (
	PostgreSQL = " (resource bytea PRIMARY KEY, token bigint NOT NULL)"
	SQLite     = " (resource BLOB PRIMARY KEY, token INTEGER NOT NULL) WITHOUT ROWID"
	MySQL      = " (resource VARBINARY(512) NOT NULL PRIMARY KEY, token BIGINT NOT NULL) ENGINE=InnoDB"
)
