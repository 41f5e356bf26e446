package cas

import (
	"context"
	"slices"
	"strings"

	"github.com/go-dlm/dlm/driver"
	"github.com/go-dlm/dlm/internal/backend/lockrules"
)

// Inspect implements [driver.Inspector]. It writes nothing.
func (b *Backend) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	if err := b.check(ctx); err != nil || key == FloorKey {
		return driver.KeyInfo{}, err
	}
	if !b.gate.Enter(ctx.Done()) {
		return driver.KeyInfo{}, b.check(ctx)
	}
	defer b.gate.Leave()
	v, err := b.read(ctx, key, b.cachedView(key))
	if err != nil {
		return driver.KeyInfo{}, err
	}
	if v.clockless && len(v.Grants) > 0 {
		b.remember(key, v)
	}
	return b.newStep(key, v, reservation{}).describe(), nil
}

// remember keeps a view for later reads. Without the store's clock, each read would
// otherwise count the leases from their start, and never see one expire.
func (b *Backend) remember(name string, v *view) {
	b.mu.Lock()
	k := b.ensureKey(name)
	b.mu.Unlock()
	k.install(v)
	b.mu.Lock()
	defer b.mu.Unlock()
	k.notify() // the view may be the first to show a hand-over
}

// List implements [driver.Inspector]. A record of an unknown format appears as a holder.
func (b *Backend) List(ctx context.Context, prefix, after string, limit int) (list []driver.KeyInfo, err error) {
	if err := b.check(ctx); err != nil {
		return nil, err
	}
	if limit <= 0 {
		limit = lockrules.DefaultListLimit
	}
	if !b.gate.Enter(ctx.Done()) {
		return nil, b.check(ctx)
	}
	defer b.gate.Leave()
	asked := b.now()
	err = b.scan(ctx, prefix, after, max(limit, 100), func(page []Record) bool {
		for _, rec := range page {
			info := driver.KeyInfo{Key: rec.Key, Limit: 1, Holders: []driver.HolderInfo{{Owner: "unknown format (upgrade dlm)"}}}
			if v, err := b.newView(rec, asked, b.cachedView(rec.Key)); err == nil {
				info = b.newStep(rec.Key, v, reservation{}).describe()
			}
			if len(info.Holders)+len(info.Waiters) > 0 && len(list) < limit {
				list = append(list, info)
			}
		}
		return len(list) < limit
	})
	if err != nil {
		return nil, err
	}
	return list, nil
}

// scan passes the records of keys to visit, in order and by pages, until it returns false.
func (b *Backend) scan(ctx context.Context, prefix, after string, size int, visit func([]Record) bool) error {
	for {
		bound := b.clock.Bound()
		page, err := b.store.List(ctx, prefix, after, size)
		if err != nil {
			return err
		}
		if len(page) > 0 {
			b.observeClock(bound, page[0])
		}
		slices.SortFunc(page, func(a, b Record) int { return strings.Compare(a.Key, b.Key) })
		if !visit(page) || len(page) != size {
			return nil
		}
		after = page[len(page)-1].Key
	}
}
