package pglock

import (
	"context"

	"github.com/go-dlm/dlm/backends/pglock/internal/pgsql"
	"github.com/go-dlm/dlm/driver"
)

// Inspect implements [driver.Inspector].
func (b *backend) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	list, err := pgsql.KeyInfos(b.query(ctx, b.st.list, pgsql.KeyRange(key)...))
	if len(list) == 0 {
		return driver.KeyInfo{Key: key}, err
	}
	return list[0], nil
}

// List implements [driver.Inspector].
func (b *backend) List(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
	return pgsql.KeyInfos(b.query(ctx, b.st.list, pgsql.PageRange(prefix, after, limit)...))
}
