package pglock

import (
	"context"
	"fmt"
	"strings"

	"github.com/jackc/pgx/v5/pgxpool"
)

// SQL implements dlmurl.Schema.
func (p *postgresURL) SQL(roles ...string) (string, error) {
	grants, err := p.grantSQL(roles)
	if err != nil {
		return "", err
	}
	tables, err := SchemaSQL(&p.opts)
	return tables + grants, err
}

// Apply implements dlmurl.Schema.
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
	if err := CreateSchema(ctx, pool, &p.opts); err != nil || grants == "" {
		return err
	}
	if _, err := pool.Exec(ctx, grants); err != nil {
		return fmt.Errorf("the tables exist, but granting permissions failed: %w", err)
	}
	return nil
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
