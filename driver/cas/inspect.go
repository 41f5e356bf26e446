package cas

import (
	"cmp"
	"context"
	"slices"
	"strings"
	"time"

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
	if v.clockless && len(v.Grants) > 0 || v.longestCover() > 0 {
		b.remember(key, v)
	}
	return b.describe(ctx, key, v)
}

// describe returns the holders and waiters of a view. It reads the renewal records of the
// grants that have under half of their TTL left, which would otherwise seem about to expire.
func (b *Backend) describe(ctx context.Context, key string, v *view) (driver.KeyInfo, error) {
	overdue := b.uncertainGrants(key, v, func(e *entry) time.Duration { return b.now() + e.TTL/2 })
	if err := b.readRenewals(ctx, key, overdue); err != nil {
		return driver.KeyInfo{}, err
	}
	return b.newStep(key, v, reservation{}).describe(), nil
}

// remember keeps a view for later reads. Without the store's clock, each read would
// otherwise count the leases from their start, and never see one expire. The view also tells
// which renewal records to forget.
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
	var failure error
	err = b.scan(ctx, prefix, after, max(limit, 100), func(page []Record) bool {
		var inUse []driver.KeyInfo
		inUse, failure = b.describePage(ctx, page, asked, limit-len(list))
		list = append(list, inUse...)
		return failure == nil && len(list) < limit
	})
	if err := cmp.Or(err, failure); err != nil {
		return nil, err
	}
	return list, nil
}

// describePage describes the first keys of a page that have holders or waiters, up to limit.
func (b *Backend) describePage(ctx context.Context, page []Record, asked time.Duration, limit int) ([]driver.KeyInfo, error) {
	infos := make([]driver.KeyInfo, len(page))
	errs := make([]error, len(page))
	var needReads []func()
	for i, rec := range page {
		v, err := b.newView(rec, asked, b.cachedView(rec.Key))
		switch {
		case err != nil:
			infos[i] = driver.KeyInfo{Key: rec.Key, Limit: 1, Holders: []driver.HolderInfo{{Owner: "unknown format (upgrade dlm)"}}}
		case v.Renews != "":
		case v.longestCover() > 0:
			needReads = append(needReads, func() { infos[i], errs[i] = b.describe(ctx, rec.Key, v) })
		default:
			infos[i] = b.newStep(rec.Key, v, reservation{}).describe()
		}
	}
	forEach(needReads, b.opts.Concurrency, slowRequest, func(describe func()) { describe() })
	infos = slices.DeleteFunc(infos, func(info driver.KeyInfo) bool { return len(info.Holders)+len(info.Waiters) == 0 })
	return infos[:min(len(infos), limit)], cmp.Or(errs...)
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
