package pglock

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgxpool"

	"github.com/go-dlm/dlm/internal/pgurl"
)

// PoolConfig implements pgurl.Database.
func (p *postgresURL) PoolConfig() *pgxpool.Config { return p.pool }

// SQL implements dlmurl.Schema.
func (p *postgresURL) SQL(roles ...string) (string, error) {
	grants, err := p.grantSQL(roles)
	if err != nil {
		return "", err
	}
	tables, err := SchemaSQL(&p.opts)
	return tables + grants, err
}

// Apply implements dlmurl.Schema. Unlike CreateSchema, it fails if it cannot install
// newer indexes and function bodies. The roles get their permissions in any case.
func (p *postgresURL) Apply(ctx context.Context, roles ...string) error {
	grants, err := p.grantSQL(roles)
	if err != nil {
		return err
	}
	pool, err := pgxpool.NewWithConfig(ctx, p.pool.Copy())
	if err != nil {
		return err
	}
	defer pool.Close()
	b, err := New(pool, &p.opts)
	if err != nil {
		return err
	}
	defer b.Close()
	if err := b.createSchema(ctx); err != nil {
		return err
	}
	if grants != "" {
		// Concurrent GRANTs on one object fail.
		if _, err := pool.Exec(ctx, pgurl.LockSchemaSQL+";"+grants); err != nil {
			return fmt.Errorf("the tables exist, but granting permissions failed: %w", pgurl.CauseFirst(err))
		}
	}
	return b.requireRefresh(ctx)
}

func (p *postgresURL) grantSQL(roles []string) (string, error) {
	var b strings.Builder
	for _, role := range roles {
		text, err := GrantSQL(role, &p.opts)
		if err != nil {
			return "", err
		}
		b.WriteString("\n" + text)
	}
	return b.String(), nil
}
