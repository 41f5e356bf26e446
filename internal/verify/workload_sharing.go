package verify

import (
	"cmp"
	"context"
	"time"

	"github.com/go-dlm/dlm"
	"github.com/go-dlm/dlm/internal/shard"
	"github.com/go-dlm/dlm/internal/sharing"
)

const (
	poolName   = "pool"
	groupName  = "group"
	shardCount = 4
)

var poolItems = []string{"a", "b"}

// sharingRoles returns the roles that use a pool and a shard group.
func sharingRoles(f Features) []role {
	// The first item is always preferred, so it is held again soon after a fault.
	item := role{key: poolName, kinds: []Kind{KindItem}, holds: []string{sharing.ItemKey(poolName, poolItems[0])}}
	if !f.ReadLocks {
		return []role{item, item}
	}
	member := role{key: shard.MembersKey(groupName), kinds: []Kind{KindShard}}
	for i := range shardCount {
		member.holds = append(member.holds, shard.Key(groupName, i))
	}
	return []role{item, item, member}
}

// acquireItem records a call for any item of the pool. Once the item is known, it records
// the call again with the item's key, which is what the checks go by.
func (a *agent) acquireItem(ctx context.Context, req Request) *holder {
	h, call := a.call(req)
	item, lock, err := a.client.(SharingClient).AcquireItem(ctx, a.qualify(req), poolItems)
	if err == nil {
		call.Key = sharing.ItemKey(req.Key, item)
		h.key = call.Key
		a.emit(call)
	}
	return h.returned(ctx, lock, err)
}

// shareShards joins the shard group and leaves it again and again.
func (w *worker) shareShards(ctx context.Context) {
	for ctx.Err() == nil {
		// A join and a leave move a few shards, which must keep to the rate of one role.
		w.takePart(ctx, w.between(1, 2, max(w.Header.TTL, 2*w.period)))
		sleep(ctx, w.between(0, 0.25, w.Header.TTL))
	}
}

// takePart is a member of the shard group for some time. The history shows that as a call
// on the group's key that is canceled in the end.
func (w *worker) takePart(ctx context.Context, d time.Duration) {
	ctx, cancel := context.WithCancel(ctx)
	defer cancel()
	defer time.AfterFunc(d, cancel).Stop()
	poll := min(w.Header.TTL/10, time.Second)
	drain := w.between(0, 0.5, poll)
	membership, joined := w.call(Request{Key: w.key, Kind: KindShard})
	req := w.qualify(Request{Key: groupName})
	err := w.client.(SharingClient).RunShards(ctx, req, shardCount, poll, func(ctx context.Context, i int, lock Lock) {
		// The group has asked for the shard at some time since it was joined.
		h := &holder{agent: w.agent, id: w.lastID.Add(1), key: shard.Key(groupName, i), kind: KindShard}
		w.emit(Event{At: joined.At, Type: eventCall, ID: h.id, Key: h.key, Kind: h.kind})
		h.returned(ctx, lock, nil).workOnShard(ctx, drain)
	})
	membership.returned(ctx, nil, cmp.Or(err, context.Canceled))
}

// workOnShard uses a shard until ctx ends, and then takes some time for a last write. The
// shard must not move before that, unless its lock is lost.
func (h *holder) workOnShard(ctx context.Context, drain time.Duration) {
	h.use(ctx, dlm.MaxTTL)
	<-ctx.Done()
	if h.used {
		time.Sleep(drain)
		h.write()
	}
	h.agent.emit(h.observe(eventEnd))
}
