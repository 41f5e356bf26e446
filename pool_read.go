package dlm

import (
	"context"
	"slices"
	"sync"

	"github.com/go-dlm/dlm/internal/sharing"
)

// poolPage limits the listing of a pool, whose prefix can also have other keys.
const poolPage = 4 * maxPoolItems

// listedStores are the stores on which a pool is read with a listing. There it is one range
// query, while concurrent reads would each open a connection. Elsewhere a listing can scan
// the whole store.
var listedStores = []string{"postgres", "mysql"}

type lockLister interface {
	ListLocks(ctx context.Context, prefix, after string, limit int) ([]LockInfo, error)
}

// lister returns the manager if the pool should be read with a listing, and otherwise nil.
func (p *poolRequest) lister() lockLister {
	if lister, ok := p.m.(lockLister); ok && slices.Contains(listedStores, p.m.Properties().Name) {
		return lister
	}
	return nil
}

// readItems reads the items' keys. The result of a failed read is nil.
func (p *poolRequest) readItems(ctx context.Context, items []string) []*LockInfo {
	if infos := p.listItems(ctx, items); infos != nil {
		return infos
	}
	infos := make([]*LockInfo, len(items))
	var reads sync.WaitGroup
	for i, item := range items {
		reads.Go(func() {
			if info, err := p.m.GetLock(ctx, sharing.ItemKey(p.name, item)); err == nil {
				infos[i] = info
			}
		})
	}
	reads.Wait()
	return infos
}

// listItems is readItems in one request. It returns nil if it has no complete listing.
func (p *poolRequest) listItems(ctx context.Context, items []string) (infos []*LockInfo) {
	lister := p.lister()
	if lister == nil || len(items) < 2 {
		return nil
	}
	list, err := lister.ListLocks(ctx, sharing.ItemKey(p.name, ""), "", poolPage)
	if err != nil || len(list) == poolPage {
		return nil
	}
	inUse := make(map[string]LockInfo, len(list))
	for _, info := range list {
		inUse[info.Key] = info
	}
	for _, item := range items {
		info := inUse[sharing.ItemKey(p.name, item)]
		infos = append(infos, &info)
	}
	return infos
}
