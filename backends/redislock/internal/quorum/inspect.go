package quorum

import (
	"cmp"
	"context"
	"slices"
	"time"

	"github.com/go-dlm/dlm/backends/redislock/internal/server"
	"github.com/go-dlm/dlm/driver"
)

// longRound is the timing of the rounds of a listing or a setup, which take longer than those for a lock.
var longRound = schedule{timeout: maxRound, grace: 5 * time.Second}

// Inspect implements [driver.Inspector].
func (b *Backend) Inspect(ctx context.Context, key string) (driver.KeyInfo, error) {
	return b.inspect(ctx, key, b.opts.schedule())
}

func (b *Backend) inspectForList(ctx context.Context, key string) (driver.KeyInfo, error) {
	return b.inspect(ctx, key, longRound)
}

func (b *Backend) inspect(ctx context.Context, key string, s schedule) (driver.KeyInfo, error) {
	views, err := b.readViews(ctx, key, s)
	grants, _ := blockingGrants(views, b.majority)
	info := driver.KeyInfo{Key: key, Holders: grants[:min(1, len(grants))], Waiters: commonWaiters(views)}
	info.Limit = min(1, len(info.Holders)+len(info.Waiters))
	return info, err
}

// view is what one node has for a key.
type view struct {
	driver.KeyInfo
	quarantined bool
}

func (b *Backend) readViews(ctx context.Context, key string, s schedule) ([]view, error) {
	if err := b.readyToContact(ctx); err != nil {
		return nil, err
	}
	call := server.Call{Script: inspectScript, Keys: b.keys(key), Args: []any{server.Micros(b.opts.quarantine())}}
	return read(ctx, b, s, func(ctx context.Context, n *node) (v view, err error) {
		reply, err := n.do(ctx, call)
		if err != nil {
			return v, err
		}
		v.quarantined = reply.Duration() > 0
		v.KeyInfo, err = reply.KeyInfo(key)
		return v, err
	})
}

// read returns the responses of a majority, and of the nodes that follow within
// NodeTimeout. It cancels the other requests, which change nothing.
func read[T any](ctx context.Context, b *Backend, s schedule, request func(context.Context, *node) (T, error)) ([]T, error) {
	requestCtx, cancel := context.WithCancel(ctx)
	defer cancel()
	r := broadcast(ctx, b, s, func(_ context.Context, n *node) (T, error) { return request(requestCtx, n) })
	if r.wait(ctx, r.hasMajority); !r.hasMajority() {
		return nil, r.undecided(ctx)
	}
	r.waitAtMost(ctx, b.opts.NodeTimeout)
	return r.values, nil
}

// blockingGrants returns the grant that a majority has, with the time left on a majority.
// If there is none and too few nodes are free to grant the key, it returns the leftovers:
// the grants of minorities, longest first. Leftovers that block nobody are left out,
// because every release has them for a moment.
func blockingGrants(views []view, majority int) (grants []driver.HolderInfo, leftovers bool) {
	var all []driver.HolderInfo
	free := 0
	for _, v := range views {
		if all = append(all, v.Holders...); len(v.Holders) == 0 && !v.quarantined {
			free++
		}
	}
	if free >= majority {
		return nil, false
	}
	slices.SortFunc(all, func(a, b driver.HolderInfo) int { return cmp.Compare(b.Remaining, a.Remaining) })
	nodes := make(map[driver.Lease]int)
	for _, h := range all {
		grant := driver.Lease{Owner: h.Owner, Token: h.Token}
		switch nodes[grant]++; nodes[grant] {
		case majority:
			return []driver.HolderInfo{h}, false
		case 1:
			grants = append(grants, h)
		}
	}
	return grants, true
}

// commonWaiters returns the waiters that most views have, in the order of the longest queue.
func commonWaiters(views []view) (waiters []driver.WaiterInfo) {
	slices.SortStableFunc(views, func(a, b view) int { return len(b.Waiters) - len(a.Waiters) })
	nodes := make(map[string]int)
	for _, v := range views {
		for _, w := range v.Waiters {
			if nodes[w.Owner]++; nodes[w.Owner] == 1 {
				waiters = append(waiters, w)
			}
		}
	}
	return slices.DeleteFunc(waiters, func(w driver.WaiterInfo) bool { return 2*nodes[w.Owner] <= len(views) })
}

// List implements [driver.Inspector].
func (b *Backend) List(ctx context.Context, prefix, after string, limit int) ([]driver.KeyInfo, error) {
	if err := b.readyToContact(ctx); err != nil {
		return nil, err
	}
	return b.lister.List(ctx, prefix, after, limit)
}

func (b *Backend) scan(ctx context.Context, prefix string) ([]string, error) {
	keys, err := read(ctx, b, longRound, func(ctx context.Context, n *node) ([]string, error) {
		if err := n.setupError(); err != nil {
			return nil, err
		}
		if _, err := b.contact(ctx, n.conn); err != nil {
			return nil, err
		}
		return n.conn.Scan(ctx, prefix)
	})
	return slices.Concat(keys...), err
}
