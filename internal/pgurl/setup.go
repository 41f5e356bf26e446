package pgurl

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5"
	"github.com/jackc/pgx/v5/pgxpool"
)

// Database is the dlmurl.Schema of a PostgreSQL store.
type Database interface {
	// PoolConfig returns how the store connects. The caller must not change it.
	PoolConfig() *pgxpool.Config
}

// SameDatabase reports whether two configurations name the same servers and database.
func SameDatabase(a, b *pgxpool.Config) bool { return sameDatabase(a.ConnConfig, b.ConnConfig) }

// Setup creates tables that locks do not need. It implements dlmurl.Schema.
type Setup struct {
	Pool *pgxpool.Config
	// Purpose is what the tables are for, such as "fencing".
	Purpose string
	// Create is idempotent PL/pgSQL. Each of its statements ends with a semicolon.
	Create string
	// Grants are GRANT statements that end before TO.
	Grants []string
}

// SQL returns one statement. It only warns if its role may not create the tables, so that
// the same script still sets up locks.
func (s *Setup) SQL(roles ...string) (string, error) {
	handler := "EXCEPTION WHEN insufficient_privilege OR invalid_schema_name OR duplicate_table THEN\n" +
		"RAISE WARNING 'dlm: " + s.Purpose + " is not set up: %', SQLERRM;\n"
	return doBlock(s.statements(roles) + handler), nil
}

// Apply runs the statements in one transaction.
func (s *Setup) Apply(ctx context.Context, roles ...string) error {
	const begin = "begin isolation level read committed; "
	return WithConn(ctx, s.Pool, func(conn *pgx.Conn) error {
		_, err := conn.Exec(ctx, begin+LockSchemaSQL+"; "+doBlock(s.statements(roles))+"commit")
		return err
	})
}

func (s *Setup) statements(roles []string) string {
	var text strings.Builder
	text.WriteString(s.Create + "\n")
	for _, role := range roles {
		for _, grant := range s.Grants {
			fmt.Fprintf(&text, "%s TO %s;\n", grant, pgx.Identifier{role}.Sanitize())
		}
	}
	return text.String()
}

// doBlock quotes PL/pgSQL with a tag that no name in it contains.
func doBlock(body string) string {
	tag := "$dlm$"
	for strings.Contains(body, tag) {
		tag = strings.TrimSuffix(tag, "$") + "_$"
	}
	return "DO " + tag + " BEGIN\n" + body + "END " + tag + ";\n"
}

// Literal quotes text, whatever standard_conforming_strings is.
func Literal(text string) string {
	return "E'" + strings.NewReplacer(`'`, `''`, `\`, `\\`).Replace(text) + "'"
}

// WithConn calls use with a new connection.
func WithConn(ctx context.Context, config *pgxpool.Config, use func(*pgx.Conn) error) error {
	pool, err := NewPool(ctx, config.Copy())
	if err != nil {
		return err
	}
	defer ClosePool(pool)
	return CauseFirst(pool.AcquireFunc(ctx, func(c *pgxpool.Conn) error { return use(c.Conn()) }))
}
