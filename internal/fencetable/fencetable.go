// Package fencetable describes the table of the SQL guards, for package fence and for
// the stores that set it up next to their own tables.
package fencetable

import "context"

// Name is the table's default name.
const Name = "dlm_fence"

// The table's definition follows its name in CREATE TABLE.
const (
	PostgreSQL = " (resource bytea PRIMARY KEY, token bigint NOT NULL)"
	SQLite     = " (resource BLOB PRIMARY KEY, token INTEGER NOT NULL) WITHOUT ROWID"
	MySQL      = " (resource VARBINARY(512) NOT NULL PRIMARY KEY, token BIGINT NOT NULL) ENGINE=InnoDB"
)

// Privileges are what a guard needs on the table.
const Privileges = "SELECT, INSERT, UPDATE"

// Host is the dlmurl.Schema of a store whose database can also have the table.
type Host interface {
	Fence() Table
}

// Table is the table in one database. Its first two methods are those of dlmurl.Schema.
type Table interface {
	SQL(roles ...string) (string, error)
	Apply(ctx context.Context, roles ...string) error
	// Check reports whether the URL's role can use the table. It writes nothing.
	Check(ctx context.Context) (State, error)
}

// State is the result of [Table.Check].
type State int

// The states of the table.
const (
	Ready           State = iota + 1
	Missing               // or not on the role's search_path
	Denied                // the role lacks one of the Privileges
	MissingOrDenied       // MySQL does not say which
	Unsafe                // its definition can lose or confuse records
)
