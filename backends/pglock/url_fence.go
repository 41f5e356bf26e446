package pglock

import (
	"context"

	"github.com/jackc/pgx/v5"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/internal/fencetable"
	"github.com/go-dlm/dlm/internal/pgurl"
)

// createFenceSQL creates the table where the guards of other roles find it: in the first
// schema of the search_path, but not in "$user" if there is another. It never creates one in
// public that could hide an existing table, whose tokens would then be forgotten.
const createFenceSQL = `IF to_regclass('` + fencetable.Name + `') IS NULL THEN
	DECLARE
		target name := (SELECT s FROM unnest(current_schemas(false)) WITH ORDINALITY AS path(s, n)
			ORDER BY NOT has_schema_privilege(s, 'CREATE'), s = current_user AND strpos(current_setting('search_path'), '$user') > 0, n LIMIT 1);
		other name := (SELECT min(schemaname::text) FROM pg_catalog.pg_tables WHERE tablename = '` + fencetable.Name + `');
	BEGIN
		IF target IS NULL THEN
			RAISE invalid_schema_name USING MESSAGE = 'no schema of the search_path exists';
		ELSIF target = 'public' AND other IS NOT NULL THEN
			RAISE duplicate_table USING MESSAGE = format('` + fencetable.Name + ` exists in the schema %I; put that on the search_path', other);
		END IF;
		EXECUTE format('CREATE TABLE %I.` + fencetable.Name + fencetable.PostgreSQL + `', target);
	END;
END IF;`

// explainFenceSQL needs the permissions, the columns and the key that a guard needs.
const explainFenceSQL = "EXPLAIN INSERT INTO " + fencetable.Name + " AS f (resource, token) VALUES (''::bytea, 1) " +
	"ON CONFLICT (resource) DO UPDATE SET token = excluded.token WHERE f.token <= excluded.token"

// SQLSTATEs of a table with another definition.
const (
	stateNoUniqueKey = "42P10"
	stateWrongType   = "42804"
)

// Fence implements fencetable.Host.
func (p *postgresURL) Fence() fencetable.Table {
	return fenceTable{&pgurl.Setup{
		Pool: p.pool, Purpose: "fencing", Create: createFenceSQL,
		Grants: []string{"GRANT " + fencetable.Privileges + " ON TABLE " + fencetable.Name},
	}}
}

type fenceTable struct{ *pgurl.Setup }

func (t fenceTable) Check(ctx context.Context) (fencetable.State, error) {
	var durable int64
	err := pgurl.WithConn(ctx, t.Pool, func(conn *pgx.Conn) (err error) {
		durable, err = pgsql.On(conn).Int(ctx, explainFenceSQL+"; SELECT count(*) FROM pg_catalog.pg_class c JOIN pg_catalog.pg_attribute a ON attrelid = c.oid "+
			"WHERE c.oid = '"+fencetable.Name+"'::regclass AND relpersistence = 'p' AND attname = 'token' AND atttypid = 'bigint'::regtype")
		return err
	})
	switch pgsql.State(err) {
	case stateNoTable:
		return fencetable.Missing, nil
	case stateNoPrivilege:
		return fencetable.Denied, nil
	case stateNoColumn, stateNoUniqueKey, stateWrongType:
		return fencetable.Unsafe, nil
	}
	if err != nil {
		return 0, err
	}
	if durable == 0 {
		return fencetable.Unsafe, nil
	}
	return fencetable.Ready, nil
}
