package pgjournal

import (
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"

	"github.com/go-dlm/dlm/dlmurl"
	"github.com/go-dlm/dlm/history/internal/sqljournal"
	"github.com/go-dlm/dlm/internal/pgurl"
)

// setup is the journal's dlmurl.Schema.
type setup struct{ pgurl.Setup }

func (c *config) newSetup() *setup {
	schema := pgx.Identifier{c.schema}.Sanitize()
	var create strings.Builder
	// IF NOT EXISTS would need the permission to create even what exists.
	fmt.Fprintf(&create, "IF to_regnamespace(%s) IS NULL THEN\n\tCREATE SCHEMA %s;\nEND IF;\n", pgurl.Literal(schema), schema)
	fmt.Fprintf(&create, "IF to_regclass(%s) IS NULL THEN\n", pgurl.Literal(c.table("meta")))
	for _, statement := range c.newJournal(nil).SchemaWith("CAST(random() * 9e18 AS bigint)") {
		fmt.Fprintf(&create, "\t%s;\n", statement.SQL)
	}
	create.WriteString("END IF;")

	grants := []string{"GRANT USAGE ON SCHEMA " + schema}
	for _, name := range sqljournal.Tables {
		grants = append(grants, "GRANT SELECT, INSERT, UPDATE, DELETE ON TABLE "+c.table(name))
	}
	return &setup{pgurl.Setup{Pool: c.pool, Purpose: "the journal", Create: create.String(), Grants: grants}}
}

// Through returns a schema that connects as the store does, or nil if the store is in
// another database. dlm schema is given an administrator's URL only for the store.
func (s *setup) Through(store dlmurl.Schema) dlmurl.Schema {
	database, ok := store.(pgurl.Database)
	if !ok || !pgurl.SameDatabase(database.PoolConfig(), s.Pool) {
		return nil
	}
	through := s.Setup
	through.Pool = database.PoolConfig()
	return &through
}
