package sqlitelock

import (
	"cmp"
	"context"
	"slices"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// Inspect implements [driver.Inspector].
func (b *Backend) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	return read(ctx, b, func(t *tx) driver.KeyInfo { return lockrules.Describe(key, t.Records(key), t.now) })
}

// List implements [driver.Inspector].
func (b *Backend) List(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
	if limit <= 0 {
		limit = lockrules.DefaultListLimit
	}
	return read(ctx, b, func(t *tx) []driver.KeyInfo {
		// Keys are UTF-8, so none contains the byte 0xff.
		keys := t.scanKeys(lockrules.ListStart(prefix, after), prefix+"\xff", limit)
		list := make([]driver.KeyInfo, len(keys))
		for i, records := range keys {
			list[i] = lockrules.Describe(records[0].Key, records, t.now)
		}
		return list
	})
}

func (t *tx) Records(key string) []*lockrules.Record {
	return slices.Concat(t.scanKeys(key, key+"\x00", 1)...)
}

// scanKeys returns the Records of up to limit keys in the range [from, to).
// SQLite merges the two primary keys as rows are read, without sorting.
func (t *tx) scanKeys(from, to string, limit int) (keys [][]*lockrules.Record) {
	const where = "WHERE key >= ?1 AND key < ?2 AND +expires > ?3"
	for r := range t.records(selectGrants+where+" UNION ALL "+selectTickets+where+" ORDER BY key", from, to, t.now) {
		if n := len(keys); n > 0 && keys[n-1][0].Key == r.Key {
			keys[n-1] = append(keys[n-1], r)
			continue
		}
		if len(keys) == limit {
			break
		}
		keys = append(keys, []*lockrules.Record{r})
	}
	for _, records := range keys {
		slices.SortFunc(records, func(a, b *lockrules.Record) int {
			return cmp.Or(cmp.Compare(a.Status, b.Status), cmp.Compare(a.ID, b.ID))
		})
	}
	return keys
}
